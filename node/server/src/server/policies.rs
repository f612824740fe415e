//! Gives a home the policies of the charter in its accepted bundle.

use quorate_deployment::pki::Descriptor;
use quorate_deployment::pki::files::{self, FileError};
use quorate_deployment::pki::trust::bundle::{ACCEPTED_FILE, Bundle};
use quorate_home_node::charter::{CharterPolicies, CharterSource};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

#[derive(Debug, thiserror::Error)]
pub enum PoliciesError {
    #[error("{0}; copy trust/ from the company's directory")]
    Bundle(#[from] FileError),
    #[error(
        "{0} has no accepted charter; run `quorate setup accept`, and copy trust/ from the company's directory"
    )]
    NoCharter(PathBuf),
}

#[derive(Debug)]
pub struct AcceptedCharter {
    dir: PathBuf,
    own: Arc<Descriptor>,
    /// The bundle's file as it was last read, and the newest valid policies.
    known: Mutex<(Vec<u8>, Arc<CharterPolicies>)>,
}

fn read(dir: &Path, own: &Descriptor) -> Result<Arc<CharterPolicies>, PoliciesError> {
    let policies = Bundle::accepted(dir, own)?.charter.as_ref().map(CharterPolicies::from);
    policies.map(Arc::new).ok_or_else(|| PoliciesError::NoCharter(dir.to_owned()))
}

impl AcceptedCharter {
    pub fn load(dir: &Path, own: &Arc<Descriptor>) -> Result<Self, PoliciesError> {
        let known = Mutex::new((Vec::new(), read(dir, own)?));
        Ok(Self { dir: dir.to_owned(), own: own.clone(), known })
    }
}

impl CharterSource for AcceptedCharter {
    /// Keeps the known policies while the file is damaged or has an older revision.
    fn policies(&self) -> Arc<CharterPolicies> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if let Ok(json) = files::read(&self.dir.join(ACCEPTED_FILE))
            && json != known.0
            && let Ok(policies) = read(&self.dir, &self.own)
            && policies.revision >= known.1.revision
        {
            *known = (json, policies);
        }
        known.1.clone()
    }
}
