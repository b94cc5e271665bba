//! Builder for eBPF traffic control programs (RFC 9669 and bpf-helpers(7)).
//!
//! A program is a sequence of actions and conditional blocks. Like a classic program, it returns 0
//! if it reads beyond the end of the frame.

/// Opcodes. Arithmetic and comparisons on frame contents are 32 bits wide.
const MOVE: u8 = 0xbf;
const MOVE_IMM: u8 = 0xb7;
const ADD_POINTER: u8 = 0x07;
const ADD: u8 = 0x0c;
const MULTIPLY_IMM: u8 = 0x24;
const AND_IMM: u8 = 0x54;
const TO_BIG_ENDIAN: u8 = 0xdc;
const LOAD_POINTER: u8 = 0x79;
const LOAD_WORD: u8 = 0x61;
const STORE_WORD: u8 = 0x63;
const STORE_BYTE_IMM: u8 = 0x72;
const LOAD_FRAME_WORD: u8 = 0x20;
const LOAD_FRAME_HALF: u8 = 0x28;
const LOAD_FRAME_BYTE: u8 = 0x30;
const JUMP_IF_NULL: u8 = 0x15;
const JUMP_EQ_IMM: u8 = 0x16;
const JUMP_GT_IMM: u8 = 0x26;
const JUMP_NE_IMM: u8 = 0x56;
const JUMP_NE: u8 = 0x5e;
const CALL: u8 = 0x85;
const EXIT: u8 = 0x95;

/// Registers. Calls and frame loads overwrite 0 to 5.
const RESULT: u8 = 0;
const CONTEXT: u8 = 6;
const SAVED: u8 = 7;
const DIGEST: u8 = 8;
const STACK: u8 = 10;
/// Position of the 64-byte scratch buffer, relative to the stack pointer.
const BUFFER: i16 = -64;
/// Offsets of `sk` in `struct __sk_buff` and of `family` in `struct bpf_sock`.
const SOCKET: i16 = 168;
const SOCKET_FAMILY: i16 = 4;
/// The multiplier of [`digest`], the 32-bit FNV prime.
const DIGEST_FACTOR: u32 = 0x0100_0193;

/// A field of `struct __sk_buff` (linux/bpf.h), by offset.
#[derive(Clone, Copy)]
pub(crate) enum Field {
    Length = 0,
    PacketType = 4,
    Mark = 8,
    Priority = 32,
    IngressDevice = 36,
    SegmentSize = 176,
}

/// A kernel function, by number.
#[derive(Clone, Copy)]
pub(crate) enum Helper {
    StoreBytes = 9,
    ReplaceChecksum = 11,
    CloneRedirect = 13,
    Redirect = 23,
    LoadBytes = 26,
    ChecksumDiff = 28,
    ChangeType = 32,
}

/// A value that a program can read. Frame contents are given by offset, and read as big endian.
#[derive(Clone, Copy)]
pub(crate) enum Value {
    Byte(u32),
    Half(u32),
    Word(u32),
    /// The [`digest`] of 16 bytes of the frame.
    Digest(u32),
    Meta(Field),
    /// The address family of the sending socket, or 0 if there is no socket.
    SocketFamily,
    /// The result of the preceding call.
    Returned,
}

/// A condition for [`Program::when`].
#[derive(Clone, Copy)]
pub(crate) enum Test {
    Is(Value, u32),
    IsNot(Value, u32),
    AtMost(Value, u32),
    /// The value, a mask, and the expected bits under that mask.
    Masked(Value, u32, u32),
    /// The value equals the value last passed to [`Program::save`].
    IsSaved(Value),
}

/// An argument for [`Program::call`].
#[derive(Clone, Copy)]
pub(crate) enum Arg {
    Frame,
    Number(u32),
    Buffer,
    /// The value last passed to [`Program::save`].
    Saved,
}

/// Reduces 16 bytes to 32 bits. Inputs that differ in only one 32-bit word never collide.
pub(crate) fn digest(bytes: [u8; 16]) -> u32 {
    let words = bytes.as_chunks().0.iter().map(|word| u32::from_be_bytes(*word));
    words.fold(0, |sum, word| sum.wrapping_mul(DIGEST_FACTOR).wrapping_add(word))
}

/// A program under construction. The kernel rejects it if it has unreachable instructions.
pub(crate) struct Program(Vec<u64>);

impl Program {
    /// Returns the instructions that `body` emits.
    pub(crate) fn build(body: impl FnOnce(&mut Self)) -> Vec<u64> {
        let mut program = Self(Vec::new());
        // The kernel passes the context in register 1, which calls overwrite.
        program.emit(MOVE, CONTEXT, 1, 0, 0);
        body(&mut program);
        program.0
    }

    /// Appends an instruction. From the lowest bit, it has an 8-bit opcode, 4 bits for each
    /// register, a 16-bit offset and a 32-bit immediate (RFC 9669, section 3.1).
    fn emit(&mut self, opcode: u8, to: u8, from: u8, offset: i16, immediate: u32) {
        let head = u64::from(opcode) | u64::from(from << 4 | to) << 8;
        self.0.push(head | u64::from(offset.cast_unsigned()) << 16 | u64::from(immediate) << 32);
    }

    /// Loads `value` into the `RESULT` register.
    fn load(&mut self, value: Value) {
        match value {
            Value::Byte(at) => self.emit(LOAD_FRAME_BYTE, 0, 0, 0, at),
            Value::Half(at) => self.emit(LOAD_FRAME_HALF, 0, 0, 0, at),
            Value::Word(at) => self.emit(LOAD_FRAME_WORD, 0, 0, 0, at),
            Value::Digest(at) => {
                self.emit(MOVE_IMM, DIGEST, 0, 0, 0);
                for word in 0..4 {
                    self.load(Value::Word(at + 4 * word));
                    self.emit(MULTIPLY_IMM, DIGEST, 0, 0, DIGEST_FACTOR);
                    self.emit(ADD, DIGEST, RESULT, 0, 0);
                }
                self.emit(MOVE, RESULT, DIGEST, 0, 0);
            }
            Value::Meta(field) => self.emit(LOAD_WORD, RESULT, CONTEXT, field as i16, 0),
            Value::SocketFamily => {
                self.emit(MOVE_IMM, RESULT, 0, 0, 0);
                self.emit(LOAD_POINTER, 1, CONTEXT, SOCKET, 0);
                self.emit(JUMP_IF_NULL, 1, 0, 1, 0);
                self.emit(LOAD_WORD, RESULT, 1, SOCKET_FAMILY, 0);
            }
            Value::Returned => {}
        }
    }

    /// Runs `body` if all tests hold. They are evaluated in order, up to the first that fails.
    pub(crate) fn when(&mut self, tests: &[Test], body: impl FnOnce(&mut Self)) {
        let mut jumps = Vec::new();
        for test in tests {
            let (value, skip, register, immediate) = match *test {
                Test::Is(value, bits) | Test::Masked(value, _, bits) => {
                    (value, JUMP_NE_IMM, 0, bits)
                }
                Test::IsNot(value, bits) => (value, JUMP_EQ_IMM, 0, bits),
                Test::AtMost(value, max) => (value, JUMP_GT_IMM, 0, max),
                Test::IsSaved(value) => (value, JUMP_NE, SAVED, 0),
            };
            self.load(value);
            if let Test::Masked(_, mask, _) = *test {
                self.emit(AND_IMM, RESULT, 0, 0, mask);
            }
            jumps.push(self.0.len());
            self.emit(skip, RESULT, register, 0, immediate);
        }
        body(self);
        // Now that the body's length is known, set the offset of each jump so that it skips the
        // body.
        let last = self.0.len() - 1;
        for jump in jumps {
            self.0[jump] |= ((last - jump) as u64) << 16;
        }
    }

    /// Keeps a value for [`Test::IsSaved`] and [`Arg::Saved`].
    pub(crate) fn save(&mut self, value: Value) {
        self.load(value);
        self.emit(MOVE, SAVED, RESULT, 0, 0);
    }

    /// Calls a kernel function.
    pub(crate) fn call(&mut self, helper: Helper, args: &[Arg]) {
        for (arg, register) in args.iter().zip(1..) {
            match *arg {
                Arg::Frame => self.emit(MOVE, register, CONTEXT, 0, 0),
                Arg::Number(number) => self.emit(MOVE_IMM, register, 0, 0, number),
                Arg::Saved => self.emit(MOVE, register, SAVED, 0, 0),
                Arg::Buffer => {
                    self.emit(MOVE, register, STACK, 0, 0);
                    self.emit(ADD_POINTER, register, 0, 0, i32::from(BUFFER).cast_unsigned());
                }
            }
        }
        self.emit(CALL, 0, 0, 0, helper as u32);
    }

    /// Copies up to 64 bytes of the frame into [`Arg::Buffer`].
    pub(crate) fn read(&mut self, at: u32, length: u32) {
        self.call(
            Helper::LoadBytes,
            &[Arg::Frame, Arg::Number(at), Arg::Buffer, Arg::Number(length)],
        );
    }

    fn write_buffer(&mut self, at: u32, length: u32) {
        let [at, length, flags] = [at, length, 0].map(Arg::Number);
        self.call(Helper::StoreBytes, &[Arg::Frame, at, Arg::Buffer, length, flags]);
    }

    /// Copies up to 64 bytes within the frame.
    pub(crate) fn copy(&mut self, from: u32, to: u32, length: u32) {
        self.read(from, length);
        self.write_buffer(to, length);
    }

    /// Overwrites part of the frame with constant bytes.
    pub(crate) fn write(&mut self, at: u32, bytes: &[u8]) {
        for (byte, offset) in bytes.iter().zip(BUFFER..) {
            self.emit(STORE_BYTE_IMM, STACK, 0, offset, (*byte).into());
        }
        self.write_buffer(at, bytes.len() as u32);
    }

    /// Overwrites four bytes of the frame with a value.
    pub(crate) fn write_word(&mut self, at: u32, value: Value) {
        self.load(value);
        self.emit(TO_BIG_ENDIAN, RESULT, 0, 0, 32);
        self.emit(STORE_WORD, STACK, RESULT, BUFFER, 0);
        self.write_buffer(at, 4);
    }

    /// Sets the packet's mark or priority. The kernel clears both when the frame enters another
    /// namespace.
    pub(crate) fn set(&mut self, field: Field, value: u32) {
        self.emit(MOVE_IMM, RESULT, 0, 0, value);
        self.emit(STORE_WORD, CONTEXT, RESULT, field as i16, 0);
    }

    /// Exits and transmits the frame on the interface with the given index.
    pub(crate) fn redirect(&mut self, device: Arg) {
        self.call(Helper::Redirect, &[device, Arg::Number(0)]);
        self.emit(EXIT, 0, 0, 0, 0);
    }

    /// Exits with a traffic control verdict.
    pub(crate) fn exit(&mut self, verdict: u32) {
        self.emit(MOVE_IMM, RESULT, 0, 0, verdict);
        self.emit(EXIT, 0, 0, 0, 0);
    }
}
