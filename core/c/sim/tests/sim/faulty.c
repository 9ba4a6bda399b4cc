/* Firmware without a kit. The macro FAULT names the function that it runs. */

#include <dirent.h>
#include <stdio.h>
#include <stdlib.h>

#include "ostrakon_sim.h"

void write_through_null(void) { *(volatile int *)0 = 1; }
void read_into_null(void) { ostrakon_sim_disk_read(NULL, 0, NULL, 512, 1000000); }
void call_abort(void) { abort(); }
void call_exit(void) { exit(0); }
void spin(void) { for (;;) {} }
void only_log(void) { for (;;) ostrakon_sim_log("waiting"); }
void set_an_input(void) { ostrakon_sim_pin_set(NULL, OSTRAKON_PIN_PEER_TURN, 1); }
void swap_counter_arguments(void) { ostrakon_sim_set_counter(32768, 32); }
void work_without_kit(void) { ostrakon_sim_set_output(1); }
void do_nothing(void) {}

void overflow_stack(void) {
    volatile char frame[1024] = {0};
    if (!frame[0]) overflow_stack();
    frame[0] = 1;
}

void watch_peer(void) {
    while (!ostrakon_sim_is_peer_up()) {}
    ostrakon_sim_fail("its peer is up");
}

/* Logs what the process uses, and restarts. */
void log_resources(void) {
    static char dirty[1 << 16];
    for (size_t at = 0; at < sizeof dirty; at += 4096) {
        if (dirty[at]++) ostrakon_sim_fail("a static has survived a boot");
    }

    long files = 0, pages = 0;
    DIR *directory = opendir("/proc/self/fd");
    while (readdir(directory)) files++;
    closedir(directory);
    FILE *status = fopen("/proc/self/statm", "r");
    if (fscanf(status, "%*d %ld", &pages) != 1) abort();
    fclose(status);

    char text[64];
    snprintf(text, sizeof text, "uses %ld %ld", files, pages);
    ostrakon_sim_log(text);
    ostrakon_sim_restart();
}

#ifdef WITH_CONSTRUCTOR
__attribute__((constructor)) static void construct(void) { ostrakon_sim_slot(); }
#endif

int32_t ostrakon_sim_main(void) {
    FAULT();
    return OSTRAKON_ERROR_NOTHING;
}
