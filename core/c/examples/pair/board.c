/* Startup code and drivers for QEMU's mps2-an386 board.
 *
 * The board has no disk and no random number generator, so it uses host files through semihosting.
 * No interrupt handler runs: a pending interrupt only wakes the CPU. */

#include "board.h"

typedef volatile struct { uint32_t control, value, reload, interrupt; } timer;
typedef volatile struct { uint32_t data, state, control, interrupt, divisor; } uart;

#define CLOCK ((timer *)0x40000000)
#define ALARM ((timer *)0x40001000)
#define CONSOLE ((uart *)0x40004000)
#define LINE ((uart *)0x40005000)
#define INTERRUPTS_ENABLE (*(volatile uint32_t *)0xe000e100)
#define INTERRUPTS_CLEAR (*(volatile uint32_t *)0xe000e280)

enum { TIMER_ON = 1, TIMER_INTERRUPT_ON = 8 };
enum { UART_SEND_FULL = 1, UART_RECEIVED = 2 };
enum { UART_ON = 3, UART_RECEIVE_INTERRUPT_ON = 8 };
/* Wake-up interrupts: console receive, link receive and the alarm timer. */
enum { WAKERS = 1 << 0 | 1 << 2 | 1 << 9 };

enum { HOST_OPEN = 1, HOST_WRITE = 5, HOST_READ = 6, HOST_SEEK = 10, HOST_LENGTH = 12 };
enum { HOST_COMMAND_LINE = 0x15, HOST_EXIT = 0x20, HOST_EXIT_NORMALLY = 0x20026 };
enum { MODE_READ = 1, MODE_UPDATE = 3 };

#define SECTOR_BYTES 512u

static uintptr_t disk, bus, entropy;
static char command_line[8];

static intptr_t ask_host(uintptr_t call, uintptr_t first, uintptr_t second, uintptr_t third) {
    uintptr_t arguments[] = {first, second, third};
    register uintptr_t r0 __asm__("r0") = call;
    register uintptr_t *r1 __asm__("r1") = arguments;
    __asm__ volatile("bkpt 0xab" : "+r"(r0) : "r"(r1) : "memory");
    return (intptr_t)r0;
}

#define OPEN(name, mode) ((uintptr_t)ask_host(HOST_OPEN, (uintptr_t)(name), mode, sizeof(name) - 1))

uint8_t board_slot(void) { return (uint8_t)command_line[0]; }

void board_halt(int status) {
    for (;;) ask_host(HOST_EXIT, HOST_EXIT_NORMALLY, (uintptr_t)status, 0);
}

void board_sleep(uint64_t time_max_us) {
    /* Wake at least once per second, to poll the power switch. */
    const uint32_t time_us = time_max_us < 1000000 ? (uint32_t)time_max_us : 1000000;
    ALARM->control = 0;
    ALARM->interrupt = 1;
    CONSOLE->interrupt = LINE->interrupt = UART_RECEIVED;
    INTERRUPTS_CLEAR = WAKERS;
    /* A byte that arrives after this check leaves an interrupt pending, which ends the sleep. */
    if (time_us == 0 || (CONSOLE->state | LINE->state) & UART_RECEIVED) return;
    ALARM->reload = time_us * (TIMER_HZ / 1000000);
    ALARM->control = TIMER_ON | TIMER_INTERRUPT_ON;
    __asm__ volatile("wfi");
}

/* The timer counts down. */
uint64_t timer_read(void *context) { return ~CLOCK->value; }

uint32_t true_random(void *context, uint8_t *bytes, size_t length) {
    return ask_host(HOST_READ, entropy, (uintptr_t)bytes, length) != 0;
}

uint64_t disk_sectors(void) {
    const intptr_t bytes = ask_host(HOST_LENGTH, disk, 0, 0);
    return bytes < 0 ? 0 : (uintptr_t)bytes / SECTOR_BYTES;
}

/* Semihosting calls cannot be interrupted, so this driver ignores the timeout. A real one must not. */
static uint32_t transfer(uintptr_t call, host_file file, uintptr_t offset, const uint8_t *bytes, size_t length) {
    const uintptr_t handle = file == FILE_BUS ? bus : disk;
    const int is_done = ask_host(HOST_SEEK, handle, offset, 0) == 0 &&
                        ask_host(call, handle, (uintptr_t)bytes, length) == 0;
    return is_done ? OSTRAKON_DISK_OUTCOME_DONE : OSTRAKON_DISK_OUTCOME_FAILED;
}

uint32_t file_read(host_file file, uintptr_t offset, uint8_t *bytes, size_t length) {
    return transfer(HOST_READ, file, offset, bytes, length);
}

uint32_t file_write(host_file file, uintptr_t offset, const uint8_t *bytes, size_t length) {
    return transfer(HOST_WRITE, file, offset, bytes, length);
}

uint32_t disk_read(void *context, uint64_t sector, uint8_t *bytes, size_t length, uint64_t limit_us) {
    return file_read(FILE_SHARED, (uintptr_t)sector * SECTOR_BYTES, bytes, length);
}

uint32_t disk_write(void *context, uint64_t sector, const uint8_t *bytes, size_t length, uint64_t limit_us) {
    return file_write(FILE_SHARED, (uintptr_t)sector * SECTOR_BYTES, bytes, length);
}

/* No flush is needed: the host file survives an emulated power failure. */
uint32_t disk_flush(void *context, uint64_t limit_us) { return OSTRAKON_DISK_OUTCOME_DONE; }

/* QEMU holds back further bytes. A real port needs a receive queue, filled by an interrupt handler. */
int32_t uart_read(void *context, uint8_t *bytes, size_t length) {
    size_t count = 0;
    while (count < length && LINE->state & UART_RECEIVED) bytes[count++] = (uint8_t)LINE->data;
    return (int32_t)count;
}

int32_t uart_write(void *context, const uint8_t *bytes, size_t length) {
    size_t count = 0;
    while (count < length && !(LINE->state & UART_SEND_FULL)) LINE->data = bytes[count++];
    return (int32_t)count;
}

void console_put(char letter) {
    while (CONSOLE->state & UART_SEND_FULL) {}
    CONSOLE->data = (uint8_t)letter;
}

int console_get(void) { return CONSOLE->state & UART_RECEIVED ? (uint8_t)CONSOLE->data : -1; }

/* The example has no C library, but gcc emits calls to these two for struct operations. */
void *memset(void *to, int byte, size_t length) {
    while (length--) ((volatile uint8_t *)to)[length] = (uint8_t)byte;
    return to;
}

void *memcpy(void *to, const void *from, size_t length) {
    while (length--) ((volatile uint8_t *)to)[length] = ((const uint8_t *)from)[length];
    return to;
}

extern uint8_t data_image[], data_start[], data_end[], bss_start[], bss_end[], stack_top[];
int main(void);

void reset(void) {
    __asm__ volatile("cpsid i");
    memcpy(data_start, data_image, (size_t)(data_end - data_start));
    memset(bss_start, 0, (size_t)(bss_end - bss_start));
    CLOCK->reload = UINT32_MAX;
    CLOCK->control = TIMER_ON;
    CONSOLE->divisor = LINE->divisor = TIMER_HZ / 115200;
    CONSOLE->control = LINE->control = UART_ON | UART_RECEIVE_INTERRUPT_ON;
    INTERRUPTS_ENABLE = WAKERS;
    ask_host(HOST_COMMAND_LINE, (uintptr_t)command_line, sizeof command_line, 0);
    disk = OPEN("shared.img", MODE_UPDATE);
    bus = OPEN("bus.img", MODE_UPDATE); /* Only fram.c needs it. */
    entropy = OPEN("/dev/urandom", MODE_READ);
    if ((intptr_t)disk < 0) {
        log_text("cannot open shared.img: start QEMU in the volume's directory");
        board_halt(1);
    }
    board_halt(main());
}

static void fault(void) {
    log_text("CPU fault");
    board_halt(1);
}

__attribute__((section(".vectors"), used)) static const struct {
    void *stack;
    void (*handlers[3])(void);
} vectors = {stack_top, {reset, fault, fault}};
