// The program of the campaign. It writes to the filesystem at /data until it is killed.
//
//   scribe mark         writes the mark of its term to the last block of /dev/data
//   scribe mount TYPE   writes the mark, and mounts /dev/data
//   scribe write        reports how many records each term has left, and appends its own
//   scribe TYPE         does all of this
//
// Each term has a file of records. Some terms write it through the cache, and others directly. All
// terms also replace other files and never flush them, so the kernel always has something to write.
#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mount.h>
#include <unistd.h>

#define RECORD 512

static _Alignas(4096) char block[RECORD], found[RECORD], filler[1 << 16];
static char path[64];

static void fill(const char *word, int term, int number) {
    memset(block, 0, RECORD);
    sprintf(block, "%s %d %d", word, term, number);
}

static void mark(int term) {
    int disk = open("/dev/data", O_WRONLY | O_DIRECT);
    fill("MARK", term, 0);
    if (disk < 0 || pwrite(disk, block, RECORD, lseek(disk, 0, SEEK_END) - RECORD) != RECORD)
        err(1, "writing the mark");
    close(disk);
}

static void mark_and_mount(int term, const char *type) {
    mark(term);
    if (mount("/dev/data", "/data", type, 0, NULL))
        err(1, "mounting");
}

// Counts the records of a term up to the first wrong one.
static int count(int term) {
    sprintf(path, "/data/term-%d", term);
    int file = open(path, O_RDONLY), number = 0, length;
    if (file < 0 && errno == ENOENT)
        return 0;
    for (; (length = read(file, found, RECORD)) == RECORD; number++) {
        fill("record", term, number);
        if (memcmp(block, found, RECORD))
            break;
    }
    if (length < 0)
        err(1, "reading %s", path);
    close(file);
    return number;
}

static void write_records(int term) {
    int number = 0;
    for (int earlier = 1; earlier <= term; earlier++)
        printf("FOUND %d %d .\n", earlier, number = count(earlier));
    int file = open(path, O_WRONLY | O_CREAT | (term & 2 ? O_DIRECT : 0), 0600);
    if (file < 0 || fsync(open("/data", O_RDONLY)))
        err(1, "making %s", path);
    for (;; number++) {
        fill("record", term, number);
        if (pwrite(file, block, RECORD, (off_t)number * RECORD) != RECORD || fsync(file))
            err(1, "writing a record");
        printf("DURABLE %d %d .\n", term, number);
        sprintf(path, "/data/other-%d", number % 32);
        unlink(path);
        int other = open(path, O_WRONLY | O_CREAT, 0600);
        if (write(other, filler, 1 + rand() % sizeof filler) < 0)
            err(1, "writing %s", path);
        close(other);
        usleep(250000);
    }
}

int main(int words, char **arguments) {
    if (words < 2 || !getenv("OSTRAKON_TERM"))
        errx(2, "needs an argument and OSTRAKON_TERM");
    int term = atoi(getenv("OSTRAKON_TERM"));
    setlinebuf(stdout);
    if (!strcmp(arguments[1], "mark")) {
        mark(term);
        return 0;
    }
    if (!strcmp(arguments[1], "mount")) {
        mark_and_mount(term, arguments[2]);
        return 0;
    }
    if (strcmp(arguments[1], "write"))
        mark_and_mount(term, arguments[1]);
    write_records(term);
}
