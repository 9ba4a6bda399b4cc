/* The main program of a voter without the kit. You supply the ostrakon_platform. */

#include "ostrakon.h"

extern const ostrakon_platform platform;               /* your functions */
extern const uint8_t slot; /* differs between the controllers */
extern void random_bytes(void *bytes, size_t length);
static uint64_t memory[OSTRAKON_MOUNT_BYTES(8) / 8 + 1]; /* room for eight clients */

int main(void) {
    const ostrakon_address address = {.ip = {10, 0, 0, 1}, .port = 4790, .family = 4};
    ostrakon_config config;
    ostrakon_mount *mount;
    ostrakon_detail how;
    do {
        ostrakon_config_default(&config);
        random_bytes(&config.rid, sizeof config.rid); /* new ones for each mount */
        random_bytes(config.seed, sizeof config.seed);
        config.voter = config.can_fence = 1;
        config.server_addr = address;
        config.fence_param[0] = slot; /* tells the others how to fence this machine */
        if (ostrakon_start(memory, sizeof memory, 8, platform.now(platform.context), &config, &mount)) return 1;
        if (ostrakon_run(mount, &platform, &how)) return 1;
        ostrakon_release(mount);
    } while (how == OSTRAKON_DETAIL_WAS_EVICTED || how == OSTRAKON_DETAIL_WAS_SUPERSEDED);
    return how == OSTRAKON_DETAIL_NOT_STEPPED_DOWN; /* then reset the machine */
}
