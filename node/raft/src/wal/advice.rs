//! Tells an operator why a disk operation failed, and what is safe to do in this cluster.

use rustix::io::Errno;

pub const DISK_FULL: &str = "the disk is full: it has no free space or no free inodes. No \
    acknowledged write is lost. Grow the volume or move other files away, delete nothing in the \
    data directory, and start this node again";

/// Returns cause and remedy for the error `reason` in a cluster of `voters` nodes (0: unknown).
///
/// It reads the error's text, because the stores and openraft pass on nothing else.
pub fn disk_advice(reason: &str, voters: usize) -> String {
    let is = |errors: &[Errno]| {
        errors.iter().any(|e| reason.contains(&format!("(os error {})", e.raw_os_error())))
    };
    // After a failed sync the page cache may differ from the disk, whatever the error was.
    if is(&[Errno::NOSPC, Errno::DQUOT]) && !reason.contains("cannot sync") {
        return DISK_FULL.into();
    }
    let remedy = if is(&[Errno::ACCESS, Errno::PERM]) {
        "this process has no permission for that file. Give the node's directory to the user that \
         runs the node"
    } else if is(&[Errno::ROFS]) {
        "the file system is read-only. Look for disk errors in the kernel's log, mount it writable"
    } else if is(&[Errno::FBIG]) {
        "a file reached the size limit of this process. Raise the limit (ulimit -f, LimitFSIZE)"
    } else if is(&[Errno::MFILE, Errno::NFILE]) {
        "too many files are open. Raise the limit (ulimit -n, LimitNOFILE)"
    } else if is(&[Errno::AGAIN, Errno::NOMEM]) && !reason.contains("cannot sync") {
        "this process cannot get more threads or memory. Raise the limit (ulimit -u, TasksMax, \
         MemoryMax)"
    } else if is(&[Errno::NOENT, Errno::NOTDIR]) && reason.contains("cannot take its lock") {
        "data_dir does not lead to a directory. Mount its volume or correct the path"
    } else {
        let section =
            if reason.contains("state.sums") { "a page is damaged" } else { "a disk fails" };
        return format!(
            "the disk failed, or the data on it is damaged. Keep the data directory, and check the \
             device and its free space. {} (docs/operations/nodes.md, {section})",
            after_damage(voters)
        );
    };
    format!("{remedy}, and start this node again")
}

fn after_damage(voters: usize) -> &'static str {
    match voters {
        1 => {
            "This is the only node of its cluster, so no other copy exists: copy the directory to a \
             healthy disk and start the node there. If the damage stays, a home needs `quorate home \
             restore`, and a custodian's shares must move to another one. For damaged pages, \
             `quorate-node salvage` says what continuing without them would lose"
        }
        2 => {
            "The other node has no majority alone: start this one from a copy on a healthy disk, or \
             recover the cluster from the other node"
        }
        _ => {
            "Only if `quorate cluster show` names another node as the leader of every group, \
             refill a new node from the others with `quorate cluster replace-node`. Otherwise start \
             this one from a copy on a healthy disk"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_names_the_cause_and_never_gives_up_the_only_copy() {
        for (errno, cause) in [
            (Errno::NOSPC, "disk is full"),
            (Errno::DQUOT, "disk is full"),
            (Errno::ACCESS, "no permission"),
            (Errno::ROFS, "read-only"),
            (Errno::MFILE, "too many files"),
            (Errno::AGAIN, "threads"),
            (Errno::NOENT, "Mount its volume"),
            (Errno::IO, "damaged"),
        ] {
            let reason = format!("cannot take its lock: {}", std::io::Error::from(errno));
            for voters in 1..=3 {
                let advice = disk_advice(&reason, voters);
                assert!(advice.contains(cause), "{advice}");
                assert_eq!(advice.contains("replace"), errno == Errno::IO && voters == 3);
            }
        }
    }
}
