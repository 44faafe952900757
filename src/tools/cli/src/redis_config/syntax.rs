//! Reads the directives of `redis.conf` and of the command line of `redis-server`, with Redis's rules for
//! quoting.
//!
//! No error quotes an argument, because it may be a password.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail};
use quorate_commands::planners::glob::Glob;
use quorate_commands::protocol::parse::split_arguments;
use quorate_config::text_file;

use crate::limits::REDIS_INCLUDE_DEPTH_MAX;

/// One directive, as it was written.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Directive {
    /// The name, in lower case.
    pub(super) name: String,
    pub(super) arguments: Vec<String>,
    /// The file and line, or the command line.
    pub(super) position: String,
}

impl Directive {
    /// Returns the name with its position, as in `port (redis.conf:12)`.
    pub(super) fn describe(&self) -> String {
        // Cut the name at `=`. If a flag is mistyped as `--requirepass=PASSWORD`, its name contains the
        // password.
        let name = self.name.split('=').next().unwrap_or_default();

        // Show invisible characters, such as the byte order mark of a file that was appended to another.
        format!("{} ({})", name.escape_debug(), self.position)
    }
}

/// Collects directives in the order in which they take effect. An included file follows its `include`.
#[derive(Default)]
pub(super) struct DirectiveReader {
    pub(super) directives: Vec<Directive>,
    /// The working directory that Redis would have after the `dir` directives read so far.
    dir: PathBuf,
    include_depth: usize,
}

impl DirectiveReader {
    /// Reads the arguments of `redis-server`: a file, `-` for the standard input, and flags. Each is
    /// optional.
    pub(super) fn read_command_line(&mut self, mut arguments: &[String]) -> anyhow::Result<()> {
        if let [file, rest @ ..] = arguments
            && !file.starts_with('-')
        {
            self.read_file(Path::new(file))?;
            arguments = rest;
        }
        match arguments {
            [dash, flags @ ..] | [flags @ .., dash] if dash == "-" => {
                let mut text = Vec::new();
                text_file::decode(std::io::stdin())
                    .read_to_end(&mut text)
                    .map_err(|error| anyhow!("cannot read stdin: {error}"))?;
                self.read_text(&text, "stdin")?;
                self.read_flags(flags)
            }
            flags => self.read_flags(flags),
        }
    }

    fn read_flags(&mut self, arguments: &[String]) -> anyhow::Result<()> {
        const POSITION: &str = "command line";
        let mut flags: Vec<Vec<String>> = Vec::new();
        for argument in arguments {
            // The first value of a flag may begin with `--`, so it must not be taken for the next flag.
            // Only `--save` and `--sentinel` can be given without a value.
            let needs_value =
                |flag: &Vec<String>| matches!(&flag[..], [name] if name != "save" && name != "sentinel");
            match argument.strip_prefix("--").filter(|_| !flags.last().is_some_and(needs_value)) {
                // One argument may also have both the name and the values, as in "--save 60 1".
                Some(flag) => flags.push(split(flag.as_bytes(), POSITION)?),
                None => {
                    let flag = flags
                        .last_mut()
                        .context("expected a configuration file first, and then flags such as --port 6379")?;
                    flag.push(argument.clone());
                }
            }
        }
        flags.into_iter().try_for_each(|words| self.add(words, POSITION.to_owned()))
    }

    pub(super) fn read_file(&mut self, path: &Path) -> anyhow::Result<()> {
        let text =
            text_file::read(path).map_err(|error| anyhow!("cannot read {}: {error}", path.display()))?;
        self.read_text(&text, &path.display().to_string())
    }

    /// Reads lines of directives. `source` names them in messages.
    pub(super) fn read_text(&mut self, text: &[u8], source: &str) -> anyhow::Result<()> {
        for (index, line) in text.split(|byte| *byte == b'\n').enumerate() {
            let position = format!("{source}:{}", index + 1);

            // The text after it looks like a line of its own, but would become a comment or arguments.
            if line.trim_ascii().contains(&b'\r') {
                bail!("{position}: a carriage return has no line feed; save the file with LF or CRLF");
            }
            if !line.trim_ascii().starts_with(b"#") {
                self.add(split(line, &position)?, position)?;
            }
        }
        Ok(())
    }

    fn add(&mut self, mut arguments: Vec<String>, position: String) -> anyhow::Result<()> {
        if arguments.is_empty() {
            return Ok(());
        }
        let directive = Directive { name: arguments.remove(0).to_ascii_lowercase(), arguments, position };
        self.directives.push(directive.clone());
        match (directive.name.as_str(), &directive.arguments[..]) {
            ("dir", [dir]) => self.dir.push(dir),
            ("include", [pattern]) => {
                self.include(&self.dir.join(pattern))
                    .map_err(|reason| anyhow!("{}: {reason}", directive.describe()))?;
            }
            _ => {}
        }
        Ok(())
    }

    fn include(&mut self, pattern: &Path) -> anyhow::Result<()> {
        if self.include_depth == REDIS_INCLUDE_DEPTH_MAX {
            bail!("more than {REDIS_INCLUDE_DEPTH_MAX} files are nested; does one include itself?");
        }
        self.include_depth += 1;
        for path in matching_files(pattern)? {
            self.read_file(&path)?;
        }
        self.include_depth -= 1;
        Ok(())
    }
}

fn split(line: &[u8], position: &str) -> anyhow::Result<Vec<String>> {
    let words = split_arguments(line).ok_or_else(|| anyhow!("{position}: unbalanced quotes"))?;
    let text = |word: &[u8]| {
        String::from_utf8(word.to_vec()).map_err(|_| anyhow!("{position}: a value is not UTF-8"))
    };
    words.iter().map(|word| text(word)).collect()
}

/// Expands the wildcards in the last component of a path, in alphabetical order.
fn matching_files(pattern: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let has_wildcard = |path: &Path| path.to_string_lossy().contains(['*', '?', '[']);
    let (true, Some(dir), Some(name)) = (has_wildcard(pattern), pattern.parent(), pattern.file_name()) else {
        return Ok(vec![pattern.to_owned()]);
    };
    if has_wildcard(dir) {
        bail!("only the name of the file may have wildcards; use one include for each directory");
    }
    let unreadable = |error: std::io::Error| anyhow!("cannot read {}: {error}", dir.display());
    let entries = match std::fs::read_dir(Path::new(".").join(dir)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(unreadable)?,
    };
    let name = name.as_encoded_bytes();
    let glob = Glob::new(name);
    let mut paths = Vec::new();
    for entry in entries {
        let found = entry.map_err(unreadable)?.file_name();
        let is_hidden = found.as_encoded_bytes().starts_with(b".") && !name.starts_with(b".");
        if !is_hidden && glob.matches(found.as_encoded_bytes()) {
            paths.push(dir.join(found));
        }
    }
    paths.sort();
    Ok(paths)
}
