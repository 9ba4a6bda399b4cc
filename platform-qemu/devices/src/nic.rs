//! A virtio-net NIC as a smoltcp device, for the kit's TCP network. Frames live in static buffers, which
//! the device owns from submission until completion.

use log::warn;
use smoltcp::phy::{Device, DeviceCapabilities, Medium, RxToken, TxToken};
use smoltcp::time::Instant;
use virtio_drivers::device::net::VirtIONetRaw;

use crate::{IdentityMapped, LinkStatus, Slot, TakeOnce};

/// Number of frames in each direction.
const FRAMES: usize = 16;

/// Size of a frame's buffer, with virtio's header. The driver needs at least this.
const FRAME_BYTES: usize = 1536;

/// Longest Ethernet frame.
const MTU: usize = 1514;

struct Frame([u8; FRAME_BYTES]);

static INCOMING: TakeOnce<[Frame; FRAMES]> = TakeOnce::new();
static OUTGOING: TakeOnce<[Frame; FRAMES]> = TakeOnce::new();

type Raw = VirtIONetRaw<IdentityMapped, Slot, FRAMES>;

/// The driver's token for each receive buffer that the device owns.
type RxInFlight = [Option<u16>; FRAMES];

/// The token and frame length for each transmit buffer that the device owns.
type TxInFlight = [Option<(u16, usize)>; FRAMES];

/// The network card.
pub struct Nic {
    raw: Raw,
    link: LinkStatus,
    incoming: &'static mut [Frame; FRAMES],
    rx_in_flight: RxInFlight,
    outgoing: &'static mut [Frame; FRAMES],
    tx_in_flight: TxInFlight,
}

impl Nic {
    /// Initializes the device and posts all receive buffers. `None` on failure.
    pub fn start((transport, link): (Slot, LinkStatus)) -> Option<Self> {
        let mut raw = Raw::new(transport).ok()?;
        raw.enable_interrupts();

        let mut nic = Self {
            raw,
            link,
            incoming: INCOMING.fill_each(|| Frame([0; FRAME_BYTES])),
            rx_in_flight: [None; FRAMES],
            outgoing: OUTGOING.fill_each(|| Frame([0; FRAME_BYTES])),
            tx_in_flight: [None; FRAMES],
        };

        for index in 0..FRAMES {
            nic.post_rx_buffer(index);
        }
        Some(nic)
    }

    /// MAC address of the card.
    pub fn address(&self) -> [u8; 6] {
        self.raw.mac_address()
    }

    /// Whether the link is up and a transmit buffer is free.
    pub fn is_up(&mut self) -> bool {
        self.reclaim_sent();
        self.link.is_up() && self.has_free_tx_buffer()
    }

    fn has_free_tx_buffer(&self) -> bool {
        self.tx_in_flight.iter().any(Option::is_none)
    }

    fn post_rx_buffer(&mut self, index: usize) {
        // SAFETY: the buffer is static, and is not accessed until `next_received` reclaims it.
        match unsafe { self.raw.receive_begin(&mut self.incoming[index].0) } {
            Ok(token) => self.rx_in_flight[index] = Some(token),
            Err(error) => warn!("net: cannot queue a receive buffer: {error:?}"),
        }
    }

    /// The next received frame: its buffer index, and its range after the virtio header.
    fn next_received(&mut self) -> Option<(usize, core::ops::Range<usize>)> {
        loop {
            let token = self.raw.poll_receive()?;
            let index = self.rx_in_flight.iter().position(|&lent| lent == Some(token))?;
            self.rx_in_flight[index] = None;

            // SAFETY: the frame that this token was given for.
            match unsafe { self.raw.receive_complete(token, &mut self.incoming[index].0) } {
                Ok((header, length)) if header + length <= FRAME_BYTES => {
                    return Some((index, header..header + length));
                }
                other => warn!("net: invalid frame: {other:?}"),
            }
            self.post_rx_buffer(index);
        }
    }

    fn reclaim_sent(&mut self) {
        while let Some(token) = self.raw.poll_transmit() {
            let lent = self.tx_in_flight.iter().enumerate();
            let mut found = lent.filter_map(|(index, lent)| lent.map(|(of, length)| (of, index, length)));
            let Some((_, index, length)) = found.find(|&(of, ..)| of == token) else {
                return;
            };

            self.tx_in_flight[index] = None;
            // SAFETY: these are the bytes that were submitted with this token.
            if let Err(error) = unsafe {
                self.raw
                    .transmit_complete(token, &self.outgoing[index].0[..length])
            } {
                warn!("net: a frame was not sent: {error:?}");
            }
        }
    }

    fn send(&mut self, length: usize, fill: impl FnOnce(&mut [u8])) {
        let Some(index) = self.tx_in_flight.iter().position(Option::is_none) else {
            return;
        };

        let frame = &mut self.outgoing[index].0;
        let Ok(header) = self.raw.fill_buffer_header(frame) else {
            return;
        };
        fill(&mut frame[header..header + length]);

        // SAFETY: the buffer is static, and is not accessed until `reclaim_sent` reclaims it.
        match unsafe { self.raw.transmit_begin(&frame[..header + length]) } {
            Ok(token) => self.tx_in_flight[index] = Some((token, header + length)),
            Err(error) => warn!("net: cannot queue a frame: {error:?}"),
        }
    }
}

impl Device for Nic {
    type RxToken<'a> = Received;
    type TxToken<'a> = TxPermit<'a>;

    fn receive(&mut self, _now: Instant) -> Option<(Received, TxPermit<'_>)> {
        // Acknowledge first, so that a later frame raises a new interrupt.
        self.raw.ack_interrupt();
        self.reclaim_sent();

        // A received frame may need an immediate reply, so receive only if a transmit buffer is free.
        if !self.has_free_tx_buffer() {
            return None;
        }
        let (index, content) = self.next_received()?;

        // Copy the frame, because the transmit token borrows the NIC mutably while it is in use.
        let mut received = Received {
            bytes: [0; FRAME_BYTES],
            length: content.len(),
        };
        received.bytes[..content.len()].copy_from_slice(&self.incoming[index].0[content]);
        self.post_rx_buffer(index);
        Some((received, TxPermit(self)))
    }

    fn transmit(&mut self, _now: Instant) -> Option<TxPermit<'_>> {
        self.reclaim_sent();
        if !self.has_free_tx_buffer() {
            return None;
        }
        Some(TxPermit(self))
    }

    fn capabilities(&self) -> DeviceCapabilities {
        let mut capabilities = DeviceCapabilities::default();
        capabilities.medium = Medium::Ethernet;
        capabilities.max_transmission_unit = MTU;
        capabilities.max_burst_size = Some(FRAMES);
        capabilities
    }
}

/// A received frame.
pub struct Received {
    bytes: [u8; FRAME_BYTES],
    length: usize,
}

impl RxToken for Received {
    fn consume<R, F: FnOnce(&[u8]) -> R>(self, f: F) -> R {
        f(&self.bytes[..self.length])
    }
}

/// Permission to send one frame.
pub struct TxPermit<'a>(&'a mut Nic);

impl TxToken for TxPermit<'_> {
    fn consume<R, F: FnOnce(&mut [u8]) -> R>(self, length: usize, f: F) -> R {
        // smoltcp needs the result of `f` even if `send` drops the frame, so fill a scratch buffer first.
        let mut scratch = [0; MTU];
        let result = f(&mut scratch[..length]);
        self.0
            .send(length, |frame| frame.copy_from_slice(&scratch[..length]));
        result
    }
}
