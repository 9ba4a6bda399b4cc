//! Measures the static library of the probe (a dummy firmware) without linking it.
//!
//! Relocations form a graph of ELF sections. The sections reachable from the entry points give the code
//! size, as with `--gc-sections`. The path with the largest sum of stack frames estimates the stack use.

use std::collections::{HashMap, HashSet};

use object::read::archive::ArchiveFile;
use object::read::elf::{ElfFile32, ElfFile64};
use object::{Object, ObjectSection, ObjectSymbol, RelocationTarget, SectionIndex, SectionKind};

use crate::Result;

/// Entry points of the probe.
const ENTRIES: [&str; 2] = [START, LOOP];
/// The number of functions and constants to list.
const PARTS_SHOWN: usize = 80;
const START: &str = "ostrakon_probe_start";
const LOOP: &str = "ostrakon_probe_loop";

/// The measured sizes, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Size {
    /// Code.
    pub(crate) text: u64,
    /// Read-only and initialized data.
    pub(crate) constants: u64,
    /// The `Mount` or `Elector` in RAM.
    pub(crate) mount: u64,
    /// Total static RAM: `mount`, the buffers, and the kit and store memory of variants that have them.
    pub(crate) ram: u64,
    /// Stack use of the event loop's deepest call chain.
    pub(crate) stack: u64,
    /// Stack use of the deepest call chain during startup.
    pub(crate) start_stack: u64,
}

/// An archive member's index, and a section in that member.
type SectionId = (usize, SectionIndex);

/// The size and the outgoing references of one ELF section.
#[derive(Default)]
struct Section {
    name: String,
    bytes: u64,
    is_code: bool,
    is_constant: bool,
    /// The largest stack frame of a function in this section, in bytes.
    frame: u64,
    /// Referenced sections in the same archive member.
    local_refs: Vec<SectionId>,
    /// Referenced symbols that this member does not define.
    external_refs: Vec<String>,
}

/// All sections of the library, and the section and size of each global symbol.
#[derive(Default)]
struct Program {
    sections: HashMap<SectionId, Section>,
    symbols: HashMap<String, SectionId>,
    symbol_sizes: HashMap<String, u64>,
}

/// Measures a static library of the probe.
pub(crate) fn measure(library: &[u8]) -> Result<Size> {
    Program::read(library)?.size()
}

/// Lists the largest parts of a static library of the probe: functions, constants, and the frames
/// of the deepest chain of calls from each entry point.
pub(crate) fn parts(library: &[u8]) -> Result<String> {
    let program = Program::read(library)?;
    let mut text = format!("{:?}\n", program.size()?);
    let mut reached: Vec<&Section> = program
        .reached()?
        .iter()
        .filter_map(|id| program.sections.get(id))
        .filter(|section| section.is_code || section.is_constant)
        .collect();
    reached.sort_by_key(|section| std::cmp::Reverse(section.bytes));
    for section in reached.iter().take(PARTS_SHOWN) {
        text.push_str(&format!("{:8} {}\n", section.bytes, section.name));
    }
    let mut depths = HashMap::new();
    for entry in ENTRIES {
        text.push_str(&format!("deepest calls of {entry}:\n"));
        let mut at = program.symbols.get(entry).copied();
        // The formatting functions are recursive.
        let mut shown = HashSet::new();
        while let Some(place) = at.filter(|&place| shown.insert(place)) {
            let section = &program.sections[&place];
            text.push_str(&format!("{:8} {}\n", section.frame, section.name));
            at = program
                .references(place)
                .filter(|next| *next != place)
                .max_by_key(|&next| program.stack_depth(next, &mut depths))
                .filter(|&next| program.stack_depth(next, &mut depths) > 0);
        }
    }
    Ok(text)
}

impl Program {
    fn read(library: &[u8]) -> Result<Self> {
        let mut program = Self::default();
        for (index, member) in ArchiveFile::parse(library)?.members().enumerate() {
            let bytes = member?.data(library)?;
            // Skip members that are not ELF files, such as Cargo's metadata.
            if let Ok(file) = ElfFile32::<object::Endianness>::parse(bytes) {
                program.add_member(index, &file)?;
            } else if let Ok(file) = ElfFile64::<object::Endianness>::parse(bytes) {
                program.add_member(index, &file)?;
            }
        }
        Ok(program)
    }

    /// Adds the global symbols, sections and stack frame sizes of one archive member.
    fn add_member<'a>(&mut self, member: usize, file: &impl Object<'a>) -> Result<()> {
        for symbol in file.symbols().filter(|symbol| !symbol.is_undefined()) {
            let (Ok(name), Some(section)) = (symbol.name(), symbol.section_index()) else {
                continue;
            };
            if symbol.is_global() {
                self.symbols.insert(name.to_owned(), (member, section));
                self.symbol_sizes.insert(name.to_owned(), symbol.size());
            }
        }
        for section in file.sections() {
            let mut found = Section {
                name: section.name().unwrap_or_default().to_owned(),
                bytes: section.size(),
                is_code: section.kind() == SectionKind::Text,
                is_constant: matches!(
                    section.kind(),
                    SectionKind::ReadOnlyData | SectionKind::ReadOnlyString | SectionKind::Data
                ),
                ..Section::default()
            };
            for (_, relocation) in section.relocations() {
                let RelocationTarget::Symbol(symbol) = relocation.target() else {
                    continue;
                };
                let symbol = file.symbol_by_index(symbol)?;
                match symbol.section_index() {
                    Some(section) => found.local_refs.push((member, section)),
                    None => found.external_refs.push(symbol.name()?.to_owned()),
                }
            }
            self.sections
                .entry((member, section.index()))
                .and_modify(|section| found.frame = section.frame)
                .or_default();
            let frame = self.sections[&(member, section.index())].frame;
            self.sections
                .insert((member, section.index()), Section { frame, ..found });
        }
        for section in file
            .sections()
            .filter(|section| section.name() == Ok(".stack_sizes"))
        {
            self.read_stack_sizes(member, file, &section)?;
        }
        Ok(())
    }

    /// Reads a `.stack_sizes` section. Each function has an address, given by a relocation, and a
    /// frame size in LEB128.
    fn read_stack_sizes<'a>(
        &mut self,
        member: usize,
        file: &impl Object<'a>,
        section: &impl ObjectSection<'a>,
    ) -> Result<()> {
        let bytes = section.data()?;
        let address_bytes = if file.is_64() { 8 } else { 4 };
        for (offset, relocation) in section.relocations() {
            let RelocationTarget::Symbol(symbol) = relocation.target() else {
                continue;
            };
            let Some(function) = file.symbol_by_index(symbol)?.section_index() else {
                continue;
            };
            let at = usize::try_from(offset)? + address_bytes;
            let frame = leb128(bytes.get(at..).ok_or("a stack size beyond its section")?);
            let section = self.sections.entry((member, function)).or_default();
            section.frame = section.frame.max(frame);
        }
        Ok(())
    }

    /// The sections that this one references.
    fn references(&self, id: SectionId) -> impl Iterator<Item = SectionId> {
        let section = self.sections.get(&id);
        let local = section
            .into_iter()
            .flat_map(|section| section.local_refs.iter().copied());
        let names = section
            .into_iter()
            .flat_map(|section| section.external_refs.iter());
        // A symbol that no member defines belongs to the platform.
        local.chain(names.filter_map(|name| self.symbols.get(name).copied()))
    }

    fn entries(&self) -> Result<Vec<SectionId>> {
        let find = |name: &&str| self.symbols.get(*name).copied();
        let found: Vec<SectionId> = ENTRIES.iter().filter_map(find).collect();
        if found.len() == ENTRIES.len() {
            Ok(found)
        } else {
            Err(format!(
                "the probe's entry points are missing among {} names",
                self.symbols.len()
            )
            .into())
        }
    }

    /// Everything that the entry points reach.
    fn reached(&self) -> Result<HashSet<SectionId>> {
        let mut seen = HashSet::new();
        let mut pending = self.entries()?;
        while let Some(id) = pending.pop() {
            if seen.insert(id) {
                pending.extend(self.references(id));
            }
        }
        Ok(seen)
    }

    fn size(&self) -> Result<Size> {
        let seen = self.reached()?;
        let total = |is_counted: fn(&Section) -> bool| -> u64 {
            let sections = seen.iter().filter_map(|id| self.sections.get(id));
            sections
                .filter(|section| is_counted(section))
                .map(|section| section.bytes)
                .sum()
        };
        let symbol = |name: &str| self.symbol_sizes.get(name).copied().ok_or(format!("no {name}"));
        let mut depths = HashMap::new();
        let mut depth = |name: &str| {
            self.symbols
                .get(name)
                .map_or(0, |&at| self.stack_depth(at, &mut depths))
        };
        Ok(Size {
            text: total(|section| section.is_code),
            constants: total(|section| section.is_constant),
            mount: symbol("OSTRAKON_PROBE_MOUNT")?,
            ram: symbol("OSTRAKON_PROBE_RAM")?,
            stack: depth(LOOP),
            start_stack: depth(START),
        })
    }

    /// The stack use of the deepest call chain from this section. Every reference counts as a call, and a
    /// recursive function counts once. Core has no recursion, and only panics reach the recursive
    /// formatting functions.
    ///
    /// `known` caches the results. `None` marks a section on the current path.
    fn stack_depth(&self, id: SectionId, known: &mut HashMap<SectionId, Option<u64>>) -> u64 {
        match known.get(&id) {
            Some(depth) => return depth.unwrap_or(0),
            None => known.insert(id, None),
        };
        let below = self
            .references(id)
            .map(|next| self.stack_depth(next, known))
            .max()
            .unwrap_or(0);
        let depth = self.sections.get(&id).map_or(0, |section| section.frame) + below;
        known.insert(id, Some(depth));
        depth
    }
}

fn leb128(bytes: &[u8]) -> u64 {
    let mut value = 0;
    for (index, byte) in bytes.iter().take(9).enumerate() {
        value |= u64::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            break;
        }
    }
    value
}

#[cfg(test)]
mod tests {
    use super::leb128;

    #[test]
    fn decodes_leb128() {
        assert_eq!(leb128(&[0]), 0);
        assert_eq!(leb128(&[0x7f, 0xff]), 127);
        assert_eq!(leb128(&[0xe5, 0x8e, 0x26]), 624_485);
    }
}
