/* QEMU's `virt`: memory begins at 2 GiB, and that is where it starts to run. The device tree lies far above. What program and
   buffers leave, 60 KiB or more, is the stack. */
MEMORY
{
  RAM : ORIGIN = 0x80000000, LENGTH = 704K
}

REGION_ALIAS("REGION_TEXT", RAM);
REGION_ALIAS("REGION_RODATA", RAM);
REGION_ALIAS("REGION_DATA", RAM);
REGION_ALIAS("REGION_BSS", RAM);
REGION_ALIAS("REGION_HEAP", RAM);
REGION_ALIAS("REGION_STACK", RAM);
