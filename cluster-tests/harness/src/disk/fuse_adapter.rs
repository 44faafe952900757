//! Connects the fault-injecting disk to the kernel through FUSE. It translates each kernel request to a
//! call of [`super::state`], which contains the disk's behaviour.

use std::ffi::OsStr;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use fuser::{
    FallocateFlags, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, LockOwner, Mode,
    OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry,
    ReplyOpen, ReplyStatfs, ReplyWrite, Request, SecurityContext, SetAttr, WriteFlags,
};
use rustix::io::Errno;

use super::Shared;
use super::directory_entries::{Inode, Names};
use super::file_contents::Content;
use super::inode_table::Node;
use super::state::BLOCK_BYTES;

/// Disables kernel caching, because a power loss changes names and lengths without the kernel's knowledge.
const TTL: Duration = Duration::ZERO;
/// Size of the disk when no capacity is set.
const CAPACITY_BYTES: u64 = 1 << 40;
const NAME_BYTES_MAX: u32 = 255;

/// The FUSE file system of a fault disk.
pub(super) struct Adapter(pub(super) Arc<Shared>);

/// Converts an errno to fuser's type.
fn errno(error: Errno) -> fuser::Errno {
    fuser::Errno::from_i32(error.raw_os_error())
}

impl Adapter {
    /// Syncs a file or directory. A slow sync runs on its own thread.
    fn sync(&self, inode: Inode, reply: ReplyEmpty) {
        let sync = match self.0.lock().begin_sync(inode) {
            Ok(sync) => sync,
            Err(error) => return reply.error(errno(error)),
        };
        let shared = self.0.clone();
        let end = move || {
            let waited = shared.power.wait_timeout_while(shared.lock(), sync.pause, |state| !state.off);
            let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
            send_result(reply, state.end_sync(sync));
        };
        if sync.pause.is_zero() {
            end();
        } else {
            std::thread::spawn(end);
        }
    }
}

fn send_result(reply: ReplyEmpty, outcome: Result<(), Errno>) {
    match outcome {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(errno(error)),
    }
}

impl Filesystem for Adapter {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let state = self.0.lock();
        let found = state.powered().and_then(|state| state.attributes(state.tree.lookup(parent.0, name)?));
        match found {
            Ok(attributes) => reply.entry(&TTL, &attributes, Generation(0)),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.0.lock().powered().and_then(|state| state.attributes(inode.0)) {
            Ok(attributes) => reply.attr(&TTL, &attributes),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn setattr(
        &self,
        _: &Request,
        inode: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let mut state = self.0.lock();
        let resized = changes.size.map_or(Ok(()), |size| state.resize(inode.0, size));
        match resized.and_then(|()| state.attributes(inode.0)) {
            Ok(attributes) => reply.attr(&TTL, &attributes),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _umask: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        match self.0.lock().create(parent.0, name, Node::Directory(Names::default())) {
            Ok(attributes) => reply.entry(&TTL, &attributes, Generation(0)),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _umask: Mode,
        _: OpenFlags,
        _kill_suid_gid: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let mut state = self.0.lock();
        match state.create(parent.0, name, Node::File(Content::default())) {
            Ok(attributes) => {
                state.tree.opened(attributes.ino.0);
                let flags = FopenFlags::FOPEN_DIRECT_IO;
                reply.created(&TTL, &attributes, Generation(0), FileHandle(0), flags);
            }
            Err(error) => reply.error(errno(error)),
        }
    }

    fn link(&self, _: &Request, inode: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        match self.0.lock().link(inode.0, parent.0, name) {
            Ok(attributes) => reply.entry(&TTL, &attributes, Generation(0)),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn fallocate(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        // Only plain allocation is modelled. Flags such as those that punch holes are not.
        let done = match mode.is_empty() {
            true => self.0.lock().reserve(inode.0, offset.saturating_add(length)),
            false => Err(Errno::OPNOTSUPP),
        };
        send_result(reply, done);
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        send_result(reply, self.0.lock().writable().and_then(|state| state.tree.remove(parent.0, name)));
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        send_result(reply, self.0.lock().writable().and_then(|state| state.tree.remove(parent.0, name)));
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        _: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let mut state = self.0.lock();
        let renamed =
            state.writable().and_then(|state| state.tree.rename((parent.0, name), (newparent.0, newname)));
        send_result(reply, renamed);
    }

    fn open(&self, _: &Request, inode: INodeNo, _: OpenFlags, _kill_suid_gid: bool, reply: ReplyOpen) {
        let mut state = self.0.lock();
        match state.powered().and_then(|state| state.tree.file(inode.0).map(|_| ())) {
            Ok(()) => {
                state.tree.opened(inode.0);
                reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
            }
            Err(error) => reply.error(errno(error)),
        }
    }

    fn read(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.0.lock().read(inode.0, offset, size as usize) {
            Ok(bytes) => reply.data(bytes),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn write(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.0.lock().write(inode.0, offset, data) {
            Ok(()) => reply.written(data.len() as u32),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn release(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.0.lock().tree.closed(inode.0);
        reply.ok();
    }

    fn fsync(&self, _: &Request, inode: INodeNo, _: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        self.sync(inode.0, reply);
    }

    fn fsyncdir(&self, _: &Request, inode: INodeNo, _: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        self.sync(inode.0, reply);
    }

    fn readdir(&self, _: &Request, inode: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let state = self.0.lock();
        let names = match state.powered().and_then(|state| state.tree.directory(inode.0)) {
            Ok(names) => names,
            Err(error) => return reply.error(errno(error)),
        };
        let listed = names.now().iter().map(|(name, inode)| (name.as_os_str(), *inode));
        let dots = [OsStr::new("."), OsStr::new("..")].map(|name| (name, inode.0));
        for (at, (name, inode)) in dots.into_iter().chain(listed).enumerate().skip(offset as usize) {
            let kind = match state.tree.node(inode) {
                Ok(Node::Directory(_)) => FileType::Directory,
                _ => FileType::RegularFile,
            };
            if reply.add(INodeNo(inode), at as u64 + 1, kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let state = self.0.lock();
        let capacity = state.faults.capacity.unwrap_or(CAPACITY_BYTES);
        let free = capacity.saturating_sub(state.tree.used_bytes()) / u64::from(BLOCK_BYTES);
        let blocks = capacity / u64::from(BLOCK_BYTES);
        reply.statfs(blocks, free, free, 0, 0, BLOCK_BYTES, NAME_BYTES_MAX, BLOCK_BYTES);
    }
}
