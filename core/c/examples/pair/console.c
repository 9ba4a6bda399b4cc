/* The examples' console: logging, status LEDs, commands and manual fencing. */

#include "board.h"

#define POWER_SWITCH_TICKS (30 * TIMER_HZ)

typedef struct { size_t length; char text[80]; } console_line;

static console_line typed, entered;
static uint32_t asked_at;
static int is_asking, has_answer, wants_stop;

static void print(const char *text) {
    while (*text) console_put(*text++);
}

void log_text(const char *text) {
    print(text);
    print("\r\n");
}

void log_event(const char *kind, const char *detail) {
    print("event: ");
    print(kind);
    if (detail) print(": ");
    log_text(detail ? detail : "");
}

void log_number(const char *text, uint64_t number) {
    char digits[21], *first = &digits[20];
    *first = 0;
    do *--first = (char)('0' + number % 10);
    while (number /= 10);
    print(text);
    log_text(first);
}

void show_active(uint64_t term) {
    static uint64_t shown;
    if (term != shown) term ? log_number("active in term ", term) : log_text("not active");
    shown = term;
}

void show_standby(uint64_t term) {
    static uint64_t shown;
    if (term != shown) term ? log_number("standby in term ", term) : log_text("no heartbeat");
    shown = term;
}

void apply_setting(const char *key, const char *value) {
    print(value ? "setting " : "default ");
    print(key);
    if (value) print("=");
    log_text(value ? value : "");
}

static void end_line(void) {
    if (typed.length == sizeof typed.text || entered.length > 0) log_text("line too long, or console busy");
    else entered = typed;
    typed = (console_line){0};
}

/* At the start of a line, y and q act at once. */
static void read_console(void) {
    for (int key; (key = console_get()) >= 0;) {
        if (key == '\r' || key == '\n') {
            if (typed.length > 0) end_line();
        } else if (typed.length == 0 && (key == 'y' || key == 'q')) {
            has_answer |= key == 'y';
            wants_stop |= key == 'q';
        } else if (typed.length < sizeof typed.text) {
            typed.text[typed.length++] = (char)key;
        }
    }
}

/* The rest of `text` if it begins with `start`, or else null. */
static char *after(char *text, const char *start) {
    while (*start && *text == *start) text++, start++;
    return *start ? NULL : text;
}

console_input read_input(void) {
    static console_line line;
    read_console();
    if (entered.length == 0) return (console_input){0};
    line = entered;
    entered.length = 0;
    char *const end = line.text + line.length, *const key = after(line.text, "set ");
    if (after(line.text, "reset") == end) return (console_input){.is_reset = 1};
    for (char *space = key; space && space < end; space++) {
        if (*space != ' ') continue;
        *space = 0;
        return (console_input){.key = key, .value = space + 1, .value_length = (size_t)(end - space - 1)};
    }
    log_text("expected `set KEY VALUE` or `reset`");
    return (console_input){0};
}

void power_switch_off(uint8_t slot) {
    const char name[] = {(char)slot, 0};
    /* An earlier y must not confirm this fence. */
    read_console();
    has_answer = 0;
    is_asking = 1;
    asked_at = (uint32_t)timer_read(0);
    print("type y when you have switched off ");
    log_text(name);
}

uint32_t power_switch_outcome(void) {
    read_console();
    if (!is_asking || (!has_answer && (uint32_t)timer_read(0) - asked_at < POWER_SWITCH_TICKS)) {
        return OSTRAKON_FENCE_OUTCOME_PENDING;
    }
    is_asking = 0;
    return has_answer ? OSTRAKON_FENCE_OUTCOME_DONE : OSTRAKON_FENCE_OUTCOME_FAILED;
}

int power_switch_wait(uint8_t slot) {
    uint32_t outcome;
    power_switch_off(slot);
    while ((outcome = power_switch_outcome()) == OSTRAKON_FENCE_OUTCOME_PENDING) board_sleep(UINT64_MAX);
    return outcome == OSTRAKON_FENCE_OUTCOME_DONE;
}

int stop_button(void) {
    read_console();
    const int was_pressed = wants_stop;
    wants_stop = 0;
    return was_pressed;
}

/* A program may have its own. */
__attribute__((weak)) void ostrakon_platform_panic(const uint8_t *file, size_t length, uint32_t line) {
    log_number("ostrakon panic at line ", line);
    board_halt(1);
}
