//! `proffer completions` and `proffer man`: the shell completions and man pages that packages ship.

use std::io::Write;
use std::path::Path;

use anyhow::Context;
use clap_complete::Shell;

use crate::cli::help;

/// Prints a shell's completion script.
///
/// # Errors
/// When standard output cannot be written.
pub fn print_completions(shell: Shell) -> anyhow::Result<()> {
    Ok(std::io::stdout().write_all(&completions(shell))?)
}

fn completions(shell: Shell) -> Vec<u8> {
    let mut written = Vec::new();
    clap_complete::generate(shell, &mut help::command(), "proffer", &mut written);
    written
}

/// Writes one man page per command into `directory`.
///
/// # Errors
/// When the directory cannot be written.
pub fn write_pages(directory: &Path) -> anyhow::Result<()> {
    let unwritten = || format!("cannot write into {}", directory.display());
    std::fs::create_dir_all(directory).with_context(unwritten)?;
    clap_mangen::generate_to(help::command(), directory).with_context(unwritten)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_shell_completes_subcommands() {
        for shell in [Shell::Bash, Shell::Elvish, Shell::Fish, Shell::PowerShell, Shell::Zsh] {
            let script = String::from_utf8(completions(shell)).unwrap();
            assert!(script.contains("add-tenant"), "{shell}");
        }
    }

    #[test]
    fn every_command_has_a_page() {
        let directory = tempfile::tempdir().unwrap();
        write_pages(directory.path()).unwrap();
        for page in ["proffer.1", "proffer-serve.1", "proffer-cluster-drain.1"] {
            assert!(
                std::fs::read_to_string(directory.path().join(page))
                    .is_ok_and(|page| page.contains(".TH") && page.contains("Example:")),
                "{page}"
            );
        }
    }
}
