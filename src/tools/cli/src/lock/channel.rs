//! The messages between `quorate lock` and its watchdog, which travel over a Unix socket as lines of JSON.
//!
//! `quorate lock` sends the command's standard input, a [`Start`], and any number of [`Order`]s. The watchdog
//! sends one [`Report`], once the job has ended.

use std::ffi::OsString;
use std::io::{self, IoSlice, IoSliceMut, Write};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};

/// The command to run. It is not in the watchdog's arguments, where a `pkill -f` for the job would match it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Start {
    pub(super) program: OsString,
    pub(super) arguments: Vec<OsString>,
    /// When the job is killed, on the boot clock.
    pub(super) deadline_ns: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Order {
    /// The lock was renewed.
    Extend { deadline_ns: u64 },
    /// `quorate lock` has received this signal.
    Forward { signal: i32 },
    /// The lock is lost, or is about to be. The job has until its deadline to stop.
    Terminate,
}

/// How the command has ended.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    /// The command has ended while it had the lock, with this status of `wait(2)`.
    Exited { status: i32 },
    /// The command was stopped, or not started, because the lock could not be renewed.
    LockLost,
    /// The command could not be executed.
    NotStarted { reason: String, is_missing: bool },
}

/// Sends a message with a single write, so that the reader never waits for the rest of a short one.
pub(super) fn send(mut socket: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    socket.write_all(&line)
}

pub(super) fn send_descriptor(socket: &UnixStream, descriptor: BorrowedFd<'_>) -> io::Result<()> {
    let descriptors = [descriptor];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));

    // A descriptor can only accompany data.
    sendmsg(socket, &[IoSlice::new(&[0])], &mut control, SendFlags::empty())?;
    Ok(())
}

pub(super) fn receive_descriptor(socket: &UnixStream) -> io::Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(socket, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;

    let descriptor = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    descriptor.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}
