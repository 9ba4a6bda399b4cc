/* Drivers that simulate a board as a Linux process. The disk is the file shared.img. The environment
 * provides SLOT (A or B) and the PORT to listen on. */

#include <fcntl.h>
#include <net/if.h>
#include <poll.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/random.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "board.h"
#include "sockets.h"

/* This board has no interrupts, so it polls its sockets. */
#define POLL_US 5000

static int disk, control_socket;

__attribute__((constructor)) static void reset(void) {
    control_socket = socket(AF_INET, SOCK_DGRAM, 0);
    disk = open("shared.img", O_RDWR);
    if (disk < 0 || !getenv("SLOT") || !getenv("PORT")) {
        log_text("expected the file shared.img, and SLOT and PORT in the environment");
        board_halt(1);
    }
}

uint8_t board_slot(void) { return (uint8_t)getenv("SLOT")[0]; }
void board_sleep(uint64_t time_max_us) { usleep(time_max_us < POLL_US ? time_max_us : POLL_US); }
void board_halt(int status) { exit(status); }

ostrakon_address board_address(void) {
    return (ostrakon_address){.ip = {127, 0, 0, 1}, .port = (uint16_t)atoi(getenv("PORT")), .family = 4};
}

uint8_t board_has_link(void) {
    struct ifreq interface = {.ifr_name = "lo"};
    return ioctl(control_socket, SIOCGIFFLAGS, &interface) == 0 && (interface.ifr_flags & IFF_RUNNING);
}

uint64_t timer_read(void *context) {
    struct timespec now;
    clock_gettime(CLOCK_BOOTTIME, &now);
    return (uint32_t)((uint64_t)now.tv_sec * TIMER_HZ + now.tv_nsec / (1000000000 / TIMER_HZ));
}

uint32_t true_random(void *context, uint8_t *bytes, size_t length) { return getentropy(bytes, length) != 0; }

uint64_t disk_sectors(void) { return (uint64_t)lseek(disk, 0, SEEK_END) / 512; }

static uint32_t outcome(ssize_t count, size_t length) {
    return count == (ssize_t)length ? OSTRAKON_DISK_OUTCOME_DONE : OSTRAKON_DISK_OUTCOME_FAILED;
}

uint32_t disk_read(void *context, uint64_t sector, uint8_t *bytes, size_t length, uint64_t limit_us) {
    return outcome(pread(disk, bytes, length, (off_t)sector * 512), length);
}

uint32_t disk_write(void *context, uint64_t sector, const uint8_t *bytes, size_t length, uint64_t limit_us) {
    return outcome(pwrite(disk, bytes, length, (off_t)sector * 512), length);
}

/* No flush is needed: writes to the file survive a killed process. */
uint32_t disk_flush(void *context, uint64_t limit_us) { return OSTRAKON_DISK_OUTCOME_DONE; }

void console_put(char letter) {
    if (write(STDOUT_FILENO, &letter, 1) != 1) board_halt(1);
}

int console_get(void) {
    struct pollfd console = {.fd = STDIN_FILENO, .events = POLLIN};
    uint8_t key;
    if (poll(&console, 1, 0) <= 0) return -1;
    if (read(STDIN_FILENO, &key, 1) != 1) board_halt(1);
    return key;
}
