# A disk that the firmware boots. It counts its boots in its second sector, prints "BOOT n" on the
# serial port, and powers off when the power button of a q35 machine is pressed.
        .code16
        .globl _start
_start: xor %ax, %ax
        mov %ax, %ds
        mov $packet, %si
        mov $0x4200, %ax
        int $0x13
        incb 0x8000
        mov $0x4300, %ax
        int $0x13
        mov 0x8000, %al
        add %al, count
        mov $0x602, %dx         # PM1 enable: the power button
        mov $0x100, %ax
        out %ax, %dx
        mov $text, %si
        mov $packet - text, %cx
        mov $0x3f8, %dx
        rep outsb
idle:   sti
        hlt
        mov $0x600, %dx         # PM1 status
        in %dx, %ax
        test $0x100, %ax
        jz idle
        mov $0x604, %dx         # PM1 control: power off
        mov $0x2000, %ax
        out %ax, %dx
        jmp idle
text:   .ascii "BOOT "
count:  .ascii "0\n"
packet: .word 16, 1, 0x8000, 0
        .quad 1
        .org 510
        .word 0xaa55
        .org 1024
