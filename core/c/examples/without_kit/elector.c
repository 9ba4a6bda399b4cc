/* The main program of an elector without the kit. You supply the ostrakon_elector_platform. */

#include "ostrakon.h"

extern const ostrakon_elector_platform platform; /* your functions */
extern const uint8_t slot; /* differs between the controllers */
extern void random_bytes(void *bytes, size_t length);
static uint64_t memory[OSTRAKON_ELECTOR_BYTES / 8];

int main(void) {
    ostrakon_config config;
    ostrakon_elector *elector;
    ostrakon_detail how;
    do {
        ostrakon_elector_config_default(&config);
        random_bytes(&config.rid, sizeof config.rid); /* new ones for each start */
        random_bytes(config.seed, sizeof config.seed);
        config.fence_param[0] = slot; /* tells the others how to fence this machine */
        uint64_t now = platform.now(platform.context);
        if (ostrakon_elector_start(memory, sizeof memory, now, &config, &elector)) return 1;
        if (ostrakon_elector_run(elector, &platform, &how)) return 1;
        ostrakon_elector_release(elector);
    } while (how == OSTRAKON_DETAIL_WAS_SUPERSEDED);
    return how == OSTRAKON_DETAIL_NOT_STEPPED_DOWN; /* then reset the machine */
}
