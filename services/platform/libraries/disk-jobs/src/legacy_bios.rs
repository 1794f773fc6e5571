//! The boot code of the protective MBR. A legacy BIOS runs it, and UEFI firmware ignores it.

/// Real-mode code, which the BIOS loads at 0x7C00. The message follows it.
#[rustfmt::skip]
const CODE: [u8; 26] = [
    0x31, 0xC0,       //       xor  ax, ax
    0x8E, 0xD8,       //       mov  ds, ax
    0xFC,             //       cld
    0xFB,             //       sti              ; Ctrl-Alt-Del needs interrupts
    0xBE, 0x1A, 0x7C, //       mov  si, 0x7C1A  ; the message
    0xAC,             // next: lodsb
    0x84, 0xC0,       //       test al, al
    0x74, 0x09,       //       jz   halt
    0xB4, 0x0E,       //       mov  ah, 0x0E    ; teletype output
    0xBB, 0x07, 0x00, //       mov  bx, 7       ; first page, light grey
    0xCD, 0x10,       //       int  0x10
    0xEB, 0xF2,       //       jmp  next
    0xF4,             // halt: hlt
    0xEB, 0xFD,       //       jmp  halt
];
/// One line of a screen with 80 columns.
const MESSAGE: &[u8] =
    b"Trousseau needs UEFI: enable it in the firmware setup, and disable legacy/CSM.\r\n";

/// The first 440 bytes of a boot disk.
pub fn boot_code() -> [u8; 440] {
    let mut bytes = CODE.iter().chain(MESSAGE).copied();
    std::array::from_fn(|_| bytes.next().unwrap_or(0))
}
