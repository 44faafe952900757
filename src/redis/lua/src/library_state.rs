//! Decides from its bytecode whether a function library is stateless. A worker thread can then reuse the
//! loaded library for many calls, instead of running its top-level code again for each.
//!
//! A library cannot change global variables. One call can therefore affect another only through what the
//! top-level code has created: a local variable that a function assigns, or a mutable object such as a
//! table. The analysis is conservative, and a library that it does not understand counts as stateful.
//!
//! The format and the instructions are those of Lua 5.1 (`ldump.c`, `lopcodes.h`). The input always comes
//! from this process's own compiler.

/// The length of the header of a Lua 5.1 binary chunk, which the main function follows.
const HEADER_BYTES: usize = 12;

// The opcodes that the analysis needs. Ranges such as `ADD..=CONCAT` include the opcodes in between.
const MOVE: u32 = 0;
const LOADK: u32 = 1;
const GETUPVAL: u32 = 4;
const GETGLOBAL: u32 = 5;
const GETTABLE: u32 = 6;
const SETUPVAL: u32 = 8;
const SETTABLE: u32 = 9;
const NEWTABLE: u32 = 10;
const ADD: u32 = 12;
const CONCAT: u32 = 21;
const CALL: u32 = 28;
const RETURN: u32 = 30;
const FORLOOP: u32 = 31;
const FORPREP: u32 = 32;
const SETLIST: u32 = 34;
const CLOSE: u32 = 35;
const CLOSURE: u32 = 36;

/// A compiled function, with the functions that it defines.
struct Prototype {
    /// The number of upvalues: the variables of enclosing functions that this function captures.
    upvalue_count: usize,
    code: Vec<Instruction>,
    children: Vec<Prototype>,
}

/// A decoded instruction. `a` is usually the target register, and the meaning of `b` and `c` depends on the
/// opcode.
struct Instruction {
    opcode: u32,
    a: usize,
    b: usize,
    c: usize,
}

/// Returns whether no call of a library's functions can leave state for another call.
pub(super) fn is_stateless(bytecode: &[u8]) -> bool {
    let main = bytecode.get(HEADER_BYTES..).and_then(|rest| BytecodeReader(rest).prototype());
    main.is_some_and(|main| main.assigned_captures().is_empty() && main.shares_only_immutable_values())
}

impl Prototype {
    /// Returns, for each upvalue of a function that this one defines, the instruction that names the captured
    /// variable. These instructions follow the `CLOSURE` at index `at`.
    fn captures(&self, at: usize) -> (&Prototype, &[Instruction]) {
        let Instruction { b, c, .. } = self.code[at];

        // The index of the function is the 18-bit operand `Bx`, whose high half is `b`.
        let child = &self.children[b << 9 | c];
        (child, &self.code[at + 1..][..child.upvalue_count])
    }

    /// Returns the captures of the variables that nested functions assign, at any depth.
    fn assigned_captures(&self) -> Vec<&Instruction> {
        let mut assigned = Vec::new();
        for at in (0..self.code.len()).filter(|&at| self.code[at].opcode == CLOSURE) {
            let (child, captures) = self.captures(at);
            let own = child.code.iter().filter(|instruction| instruction.opcode == SETUPVAL);
            let nested = child.assigned_captures().into_iter().filter(|capture| capture.opcode == GETUPVAL);
            assigned.extend(own.chain(nested).map(|instruction| &captures[instruction.b]));
        }
        assigned
    }

    /// Returns whether top-level code gives its functions only constants, built-in values and other
    /// functions.
    ///
    /// The code may have no branches, and may call only built-in functions such as `redis.register_function`,
    /// whose results it must discard. No other code then runs, and `NEWTABLE` is the only source of mutable
    /// values. Lua creates each table in an unused register, so one pass finds every copy of it, even in a
    /// loop.
    fn shares_only_immutable_values(&self) -> bool {
        // Both arrays are indexed by operand. Operands from 256 on refer to constants, not to
        // registers.
        let mut is_table = [false; 512];
        let mut is_builtin = [false; 512];
        let mut at = 0;

        while let Some(&Instruction { opcode, a, b, c }) = self.code.get(at) {
            match opcode {
                NEWTABLE => is_table[a] = true,
                MOVE | GETTABLE if is_table[b] => return false,
                CLOSURE => {
                    let (_, captures) = self.captures(at);
                    if captures.iter().any(|capture| is_table[capture.b]) {
                        return false;
                    }
                    at += captures.len();
                }
                // `c == 1` means that the call keeps no results. The registers of its arguments are unused
                // afterwards.
                CALL if is_builtin[a] && c == 1 => is_table[a..].fill(false),
                MOVE | LOADK..=GETTABLE | SETTABLE | ADD..=CONCAT => {}
                RETURN | FORLOOP | FORPREP | SETLIST | CLOSE => {}
                _ => return false,
            }

            // Only a field of a global variable, such as `redis.register_function`, counts as built-in.
            // Other functions, such as `("").gsub`, could call back into the library's code.
            let follows_global = |before: &Instruction| before.opcode == GETGLOBAL && before.a == b;
            is_builtin[a] = opcode == GETTABLE && self.code[..at].last().is_some_and(follows_global);
            at += 1;
        }

        true
    }
}

/// The unread part of the output of `lua_dump`.
struct BytecodeReader<'a>(&'a [u8]);

impl BytecodeReader<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }

    fn int(&mut self) -> Option<u32> {
        self.take().map(u32::from_ne_bytes)
    }

    fn skip_string(&mut self) -> Option<()> {
        let len = usize::from_ne_bytes(self.take()?);
        self.0.split_off(..len).map(drop)
    }

    fn list<T>(&mut self, element: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.int()?).map(|_| element(self)).collect()
    }

    fn instruction(&mut self) -> Option<Instruction> {
        let word = self.int()?;
        let field = |shift: u32, bits: u32| (word >> shift & ((1 << bits) - 1)) as usize;
        let instruction = Instruction { opcode: word & 63, a: field(6, 8), b: field(23, 9), c: field(14, 9) };
        // In a huge table constructor, `SETLIST` is followed by a plain number, which could be mistaken for
        // an instruction. Such a library is not analysed.
        (instruction.opcode != SETLIST || instruction.c != 0).then_some(instruction)
    }

    fn skip_constant(&mut self) -> Option<()> {
        match self.take()? {
            [0] => Some(()),                   // nil
            [1] => self.take::<1>().map(drop), // a boolean
            [3] => self.take::<8>().map(drop), // a number
            _ => self.skip_string(),
        }
    }

    fn prototype(&mut self) -> Option<Prototype> {
        // The name of the source, and the first and last line.
        self.skip_string()?;
        self.take::<8>()?;
        let [upvalue_count, _parameter_count, _is_vararg, _stack_size] = self.take()?;
        let code = self.list(Self::instruction)?;
        self.list(Self::skip_constant)?;
        let children = self.list(Self::prototype)?;
        // Debug information: line numbers, local variables with their scopes, and the names of upvalues.
        self.list(Self::int)?;
        self.list(|reader| reader.skip_string().and(reader.take::<8>()))?;
        self.list(Self::skip_string)?;
        Some(Prototype { upvalue_count: upvalue_count.into(), code, children })
    }
}
