// Starts a write to the data disk that outlives its process.
//
//   abandon aio DEVICE   writes one record by Linux AIO when the file /tmp/go appears
//   abandon sg DEVICE    does the same by a raw SCSI command
//   abandon hold PID     keeps the memory of that process, as any reader of its arguments does for
//                        a moment. The end of the process then does not wait for its AIO
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/aio_abi.h>
#include <linux/userfaultfd.h>
#include <scsi/sg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { RECORD_BYTES = 512, PAGE_BYTES = 4096 };

static _Alignas(PAGE_BYTES) char record[RECORD_BYTES];

static long must(long result, const char *what) {
    if (result < 0) err(1, "%s", what);
    return result;
}

static void write_by_aio(int disk, long block) {
    aio_context_t context = 0;
    struct iocb request = {.aio_lio_opcode = IOCB_CMD_PWRITE, .aio_fildes = disk,
                           .aio_buf = (unsigned long)record, .aio_nbytes = RECORD_BYTES,
                           .aio_offset = block * RECORD_BYTES};
    struct iocb *requests[] = {&request};
    must(syscall(SYS_io_setup, 1, &context), "io_setup");
    must(syscall(SYS_io_submit, context, 1, requests), "io_submit");
}

static void write_by_sg(int disk, long block) {
    unsigned char write_10[10] = {0x2a, 0, block >> 24, block >> 16, block >> 8, block, 0, 0, 1};
    sg_io_hdr_t request = {.interface_id = 'S', .dxfer_direction = SG_DXFER_TO_DEV,
                           .cmd_len = sizeof write_10, .cmdp = write_10,
                           .dxfer_len = RECORD_BYTES, .dxferp = record, .timeout = 60000};
    must(write(disk, &request, sizeof request), "sg");
}

// Reads into a page that never arrives, so the read never ends.
static void hold(const char *pid) {
    char path[64];
    snprintf(path, sizeof path, "/proc/%s/cmdline", pid);
    char *page = mmap(0, PAGE_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    int faults = must(syscall(SYS_userfaultfd, 0), "userfaultfd");
    struct uffdio_api api = {.api = UFFD_API};
    struct uffdio_register range = {{(unsigned long)page, PAGE_BYTES}, UFFDIO_REGISTER_MODE_MISSING};
    must(ioctl(faults, UFFDIO_API, &api), "UFFDIO_API");
    must(ioctl(faults, UFFDIO_REGISTER, &range), "UFFDIO_REGISTER");
    must(read(must(open(path, O_RDONLY), path), page, PAGE_BYTES), path);
}

int main(int count, char **arguments) {
    if (count != 3) errx(2, "expected two arguments");
    if (!strcmp(arguments[1], "hold")) {
        hold(arguments[2]);
        errx(1, "the read has ended");
    }
    int is_aio = !strcmp(arguments[1], "aio"), term = atoi(getenv("OSTRAKON_TERM"));
    int disk = must(open(arguments[2], O_RDWR | (is_aio ? O_DIRECT : 0)), arguments[2]);
    memset(record, ' ', RECORD_BYTES);
    record[sprintf(record, "record %d 0", term)] = ' ';
    record[RECORD_BYTES - 1] = '\n';
    dprintf(1, "WAITS TO WRITE\n");
    while (access("/tmp/go", F_OK)) usleep(100000);
    (is_aio ? write_by_aio : write_by_sg)(disk, 16384 + 2048 * term);
    dprintf(1, "HAS SUBMITTED\n");
    pause();
}
