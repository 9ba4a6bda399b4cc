// Runs the Pico example as two boards: node main.js ELF SEED. `cargo xtask run-pico` builds and starts it.

import assert from 'node:assert';
import { Board } from './board.js';
import { readElf } from './elf.js';
import { Bus } from './i2c.js';

const FLASH_BYTES_MAX = 97_000;
/** Without the heartbeat wire, the detection alone takes 600 ms more than the election. */
const WIRED_FAILOVER_MS_MAX = 700;
const STEP_LIMIT_MS = 20_000;
/** How far a board may run ahead of its peer. This is below the arbiter's settling time. */
const SKEW_NS = 2_000;

/** The label of layout 1 for the area 368..32768. */
const OLD_LABEL = Buffer.from('4f5354524652414d010000007001000000800000433c1343', 'hex');
const OLD_AREA_START = 368;

const [path, seed] = process.argv.slice(2);
const [image, bus] = [readElf(path), new Bus()];
const boards = ['A', 'B'].map((name) => new Board(name, image, bus, seed));
const [a, b] = boards;
[a.peer, b.peer] = [b, a];
let nowMs = 0;

function run(timeMs) {
  for (const end = nowMs + timeMs; nowMs < end; ) {
    const endNs = ++nowMs * 1e6;
    for (let board; (board = a.timeNs <= b.timeNs ? a : b).timeNs < endNs; ) {
      const untilNs = Math.min(endNs, board.peer.timeNs + SKEW_NS);
      while (board.timeNs < untilNs) board.step();
    }
    boards.forEach((board) => board.readLog());
  }
}

function waitFor(what, find) {
  for (const deadline = nowMs + STEP_LIMIT_MS; !find(); run(1)) {
    assert(nowMs < deadline, `waited ${STEP_LIMIT_MS} ms of emulated time for ${what}`);
  }
  return find();
}

function waitForLeader(count) {
  const start = nowMs;
  const loaded = (board) => board.lines.find((line) => line.startsWith('loaded'));
  const leader = waitFor('a leader', () => boards.find((board) => board.isLeader && !board.isHung && loaded(board)));
  assert.equal(loaded(leader), `loaded count ${count}`);
  console.log(`${leader.name} leads with count ${count} after ${nowMs - start} ms`);
  return leader;
}

function pressButton(leader, count) {
  leader.isButtonDown = true;
  waitFor('the save', () => leader.lines.includes(`saved count ${count}`));
  leader.isButtonDown = false;
}

/** Lets the standby settle. Then stops at a moment when the chip is sending a zero to `board`. */
function waitForZeroBit(board) {
  run(2_000);
  waitFor('a read', () => board.isTransferring && bus.chipHoldsSda);
}

/** Replaces the chip with one that has layout 1 from byte 368, as docs/internals/formats.md describes. */
function insertOldChip() {
  const { memory } = bus;
  memory.fill(0).set(OLD_LABEL, OLD_AREA_START);
  memory.set(OLD_LABEL, memory.length - 24);
  for (let frame = 0; frame < 72; frame++) {
    const offset = frame < 70 ? OLD_AREA_START + 24 + Math.min(frame, 64) * 368 + Math.max(frame - 64, 0) * 128 : memory.length - (73 - frame) * 24;
    memory[offset + 6] = 128 + frame;
  }
}

console.log(`The image takes ${image.flash.length} bytes of flash`);
assert(image.flash.length <= FLASH_BYTES_MAX, `expected at most ${FLASH_BYTES_MAX}`);

console.log('\nBoth boards boot with a blank chip, and the leader saves a button press');
boards.forEach((board) => board.setPower(true));
const first = waitForLeader(0);
pressButton(first, 1);

console.log('\nThe standby resets during a read, which leaves SDA low');
waitForZeroBit(first.peer);
assert.equal(first.peer.boots, 2, "a chip's first leader resets its peer once");
first.peer.reset();
assert(!bus.level('sda'));
run(2_500);
assert.deepEqual([first.isLeader, first.boots, first.peer.boots], [true, 1, 3]);
console.log(`${first.name} still leads`);

console.log('\nThe leader loses power');
waitFor('a pulse', () => first.isPulsing);
run(40);
const lostAtMs = nowMs;
first.setPower(false);
const second = waitForLeader(1);
assert(nowMs - lostAtMs < WIRED_FAILOVER_MS_MAX, 'the standby has waited for missed heartbeats');
pressButton(second, 2);

console.log('\nIts power returns, and then the new leader hangs while it holds the bus');
first.setPower(true);
waitForZeroBit(second);
second.isHung = true;
const { boots } = second;
const third = waitForLeader(2);
assert(first.lines.includes('resetting the peer, which holds the bus'));
assert(second.boots <= boots + 2, 'only the arbiter and the fence may reset the hung board');

console.log('\nThe standby boots without its slot strap');
const standby = third.peer;
standby.isStrapOpen = true;
standby.reset();
waitFor('the refusal', () => standby.lines.some((line) => line.startsWith('the slot pin is floating')));
const refusedBoot = standby.boots;
waitFor('a reboot', () => standby.boots > refusedBoot);
console.log(`${standby.name} refuses to start`);

console.log('\nThe standby boots with its request input stuck high');
const healthyBoots = third.boots;
[standby.isStrapOpen, standby.isRequestInputStuck] = [false, true];
standby.reset();
run(3_000);
waitFor('the healthy board', () => third.isLeader && third.lines.includes('loaded count 2'));
assert(third.boots <= healthyBoots + 1, 'the healthy board may be reset only once');
console.log(`${third.name} leads after at most one reset`);

console.log('\nOne board boots with a chip of layout 1, whose area begins at byte 368');
boards.forEach((board) => board.setPower(false));
insertOldChip();
third.setPower(true);
waitForLeader(0);

console.log('\nThe setting has survived both failovers.');
