// One Pico on rp2040js, wired as in core/kit/examples/pico/README.md. All times are emulated.

import assert from 'node:assert';
import { createHash } from 'node:crypto';
import { GPIOPinState, RP2040 } from 'rp2040js';
import { FLASH_START } from './elf.js';
import { connectController } from './i2c.js';
import { Log } from './log.js';

const PIN = { sda: 6, scl: 7, heartbeat: 8, peerHeartbeat: 9, request: 10, turn: 11, peerRequest: 12, peerTurn: 13, reset: 14, slot: 15, button: 16, led: 25 };
const BOOT2_BYTES = 256;
const CYCLE_NS = 8;
const IDLE_STEP_NS = 1_000_000;
const TIMER_READ_NS = 2_000;

const ROSC_RANDOMBIT = 0x4006_001c;
const TIMER_ALARM = 0x4005_4010;
const TIMER_RAW_LOW = 0x4005_4028;
const I2C_RAW_INTERRUPTS = 0x4004_4034;
const I2C_RECEIVED_COUNT = 0x4004_4078;
const I2C_TX_EMPTY = 1 << 4;
const WATCHDOG = 0x4005_8000;

/** Replaces each value that the CPU reads from this register with the result of `change`. */
function onRead(mcu, address, change) {
  const peripheral = mcu.findPeripheral(address);
  const read = peripheral.readUint32.bind(peripheral);
  peripheral.readUint32 = (offset) => (offset === (address & 0xfff) ? change(read(offset)) : read(offset));
}

export class Board {
  timeNs = 0;
  boots = 0;
  /** The log since the last boot. */
  lines = [];
  peer = null;
  isButtonDown = false;
  isStrapOpen = false;
  isRequestInputStuck = false;
  /** The CPU executes nothing, but its outputs and peripherals keep their state. */
  isHung = false;
  #hasPower = false;
  #mcu = null;
  #log = null;
  /** Time that the peripherals have yet to see. It is applied once the peer has caught up. */
  #pendingNs = 0;
  #randomBits = 0;

  constructor(name, image, bus, seed) {
    Object.assign(this, { name, image, bus, seed });
  }

  get isLeader() {
    return this.#drives(PIN.led, GPIOPinState.High);
  }

  /** Whether this board pulses its heartbeat wire, or has not started yet. */
  get isPulsing() {
    return !this.#drives(PIN.heartbeat, GPIOPinState.High);
  }

  get isTransferring() {
    return this.bus.owner === this.#mcu?.i2c[0];
  }

  setPower(hasPower) {
    this.#hasPower = hasPower;
    if (!hasPower) this.reset();
  }

  /** Stops the board and releases its pins. It boots as soon as it has power and its RUN pin is high. */
  reset() {
    if (!this.#mcu) return;
    this.readLog();
    for (const driver of [this, this.#mcu.i2c[0]]) {
      for (const line of ['sda', 'scl']) this.bus.drive(driver, line, true);
    }
    [this.#mcu, this.isHung, this.lines] = [null, false, []];
  }

  readLog() {
    for (const line of this.#mcu ? this.#log.read(this.#mcu) : []) {
      this.lines.push(line);
      this.#print(line);
    }
  }

  /** Executes one instruction, or skips idle time. */
  step() {
    this.#mcu?.clock.tick(this.#pendingNs);
    this.#pendingNs = 0;
    if (!this.#mcu && this.#hasPower && !this.peer.#drives(PIN.reset, GPIOPinState.Low)) this.#boot();
    if (!this.#mcu || this.isHung || this.#mcu.core.waiting) {
      this.#skipToAlarm();
    } else {
      const cycles = this.#mcu.core.executeInstruction();
      this.#pendingNs += cycles * CYCLE_NS;
    }
    this.timeNs += this.#pendingNs;
  }

  #skipToAlarm() {
    const clock = this.#mcu?.clock;
    this.#pendingNs = clock?.nextAlarm ? Math.min(clock.nanosToNextAlarm, IDLE_STEP_NS) : IDLE_STEP_NS;
  }

  #print(text) {
    console.log(`${(this.timeNs / 1e9).toFixed(3).padStart(8)} s  ${this.name}  ${text}`);
  }

  #drives(pin, state) {
    return this.#mcu?.gpio[pin].value === state;
  }

  #boot() {
    const mcu = (this.#mcu = new RP2040());
    this.#log = new Log(this.image.symbols);
    this.boots++;
    this.#print('(boots)');
    mcu.flash.set(this.image.flash);
    // rp2040js comes without the boot ROM, so execution starts behind the second-stage bootloader.
    mcu.core.VTOR = FLASH_START + BOOT2_BYTES;
    mcu.core.reset();
    this.#addMissingHardware(mcu);
    this.#shortenBusyWaits(mcu);
    this.#connectPins(mcu);
  }

  #addMissingHardware(mcu) {
    mcu.logger = {
      debug() {},
      warn() {},
      // rp2040js logs the instruction SEV instead of executing it.
      info: (_, message) => (mcu.core.eventRegistered ||= message === 'SEV'),
      error: (part, message) => assert.fail(`${part}: ${message}`),
    };
    const randomBit = () => createHash('sha256').update(`${this.seed} ${this.name} ${this.#randomBits++}`).digest()[0] & 1;
    onRead(mcu, ROSC_RANDOMBIT, randomBit);
    const watchdog = mcu.findPeripheral(WATCHDOG);
    watchdog.onWatchdogTrigger = () => {
      watchdog.alarm.enable = false;
      this.reset();
    };
    // rp2040js rounds an alarm's delay down, and Embassy can lose an alarm that fires early.
    const timer = mcu.findPeripheral(TIMER_ALARM);
    const write = timer.writeUint32.bind(timer);
    timer.writeUint32 = (offset, value) => write(offset, offset === (TIMER_ALARM & 0xfff) ? value + 1 : value);
  }

  /** Polling loops would take most of the host's time, so these reads are made slow. */
  #shortenBusyWaits(mcu) {
    onRead(mcu, TIMER_RAW_LOW, (value) => {
      this.#pendingNs += TIMER_READ_NS;
      return value;
    });
    for (const [register, readyMask] of [[I2C_RAW_INTERRUPTS, I2C_TX_EMPTY], [I2C_RECEIVED_COUNT, ~0]]) {
      onRead(mcu, register, (value) => {
        if (!(value & readyMask)) this.#skipToAlarm();
        return value;
      });
    }
  }

  #connectPins(mcu) {
    const { bus, peer } = this;
    const checkAccess = () => assert(this.#drives(PIN.request, GPIOPinState.High), 'a transfer outside the arbiter');
    connectController(mcu.i2c[0], mcu.clock, bus, checkAccess);
    for (const line of ['sda', 'scl']) {
      mcu.gpio[PIN[line]].addListener((state) => {
        assert(state !== GPIOPinState.Low || !peer.isTransferring, 'both boards drive the bus');
        bus.drive(this, line, state !== GPIOPinState.Low);
      });
    }
    mcu.gpio[PIN.reset].addListener((state) => state === GPIOPinState.Low && peer.reset());
    mcu.gpio[PIN.led].addListener(() => assert(!(this.isLeader && peer.isLeader), 'two leaders'));
    Object.defineProperty(mcu, 'gpioValues', {
      get: () =>
        (bus.level('sda') << PIN.sda) |
        (bus.level('scl') << PIN.scl) |
        ((this.isRequestInputStuck || peer.#drives(PIN.request, GPIOPinState.High)) << PIN.peerRequest) |
        (peer.#drives(PIN.heartbeat, GPIOPinState.High) << PIN.peerHeartbeat) |
        (peer.#drives(PIN.turn, GPIOPinState.High) << PIN.peerTurn) |
        ((peer.#hasPower && !this.#drives(PIN.reset, GPIOPinState.Low)) << PIN.reset) |
        ((this.isStrapOpen ? mcu.gpio[PIN.slot].pullupEnabled : this.name === 'B') << PIN.slot) |
        (!this.isButtonDown << PIN.button),
    });
  }
}
