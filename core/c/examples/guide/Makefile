# Builds the guide's program for QEMU's Cortex-M4, in the unpacked archive for thumbv7em-none-eabi.

OSTRAKON = ../..
CC = arm-none-eabi-gcc
CFLAGS = -mcpu=cortex-m4 -mthumb -mfloat-abi=soft -Os -ffreestanding -Wall
BOARD = ../pair

guide.elf: elector.c hal_qemu.c $(BOARD)/board.c $(BOARD)/console.c
	$(CC) $(CFLAGS) -I$(OSTRAKON)/include -DOSTRAKON_KIT $^ -o $@ -nostdlib -T$(BOARD)/board.ld \
	    -Wl,--gc-sections $(OSTRAKON)/lib/libostrakon_c.a -lgcc
