//! Finds the keystore that a command uses.

use super::keystore::Keystore;
use crate::deployment::{Deployment, xdg_dir};
use crate::exit::Failure;
use std::path::{Path, PathBuf};

/// Longest name of a user, in characters.
const NAME_CHARS_MAX: usize = 32;

/// The keystore that the user chose, if any.
#[derive(Clone, Debug, Default)]
pub struct KeystoreChoice {
    /// `--keystore DIR`.
    pub dir: Option<PathBuf>,
    /// `--identity NAME`.
    pub name: Option<String>,
}

/// The directory with all keystores of a local deployment.
pub fn keystores(deployment: &Deployment) -> Option<PathBuf> {
    deployment.dir.join("layout.toml").exists().then(|| deployment.dir.join("keystores"))
}

/// Refuses a user name that is not a safe directory name.
pub fn check_name(name: &str) -> Result<(), Failure> {
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    let first = name.chars().next().is_some_and(|c| c != '-');
    if first && name.len() <= NAME_CHARS_MAX && name.chars().all(plain) {
        return Ok(());
    }
    let next = format!("use 1 to {NAME_CHARS_MAX} characters of a-z, 0-9 and '-'");
    Err(Failure::usage(format!("\"{name:.80}\" is not a valid user name"), next))
}

/// The directory of `name`'s keystore, which may not exist yet.
pub fn of_name(
    choice: &KeystoreChoice,
    deployment: Option<&Deployment>,
    name: &str,
) -> Result<PathBuf, Failure> {
    check_name(name)?;
    match (&choice.dir, deployment.and_then(keystores)) {
        (Some(dir), _) => Ok(dir.clone()),
        (None, Some(all)) => Ok(all.join(name)),
        (None, None) => default_dir(),
    }
}

/// The keystore to use: `--keystore`, else `--identity`, else the only one there.
pub fn find(choice: &KeystoreChoice, deployment: Option<&Deployment>) -> Result<PathBuf, Failure> {
    if let Some(dir) = &choice.dir {
        return Ok(dir.clone());
    }
    let Some(all) = deployment.and_then(keystores) else {
        return match &choice.name {
            None => default_dir(),
            Some(_) => Err(Failure::usage(
                "--identity works only with a local deployment",
                "name the keystore's directory with --keystore DIR",
            )),
        };
    };
    if let Some(name) = &choice.name {
        check_name(name)?;
        return Ok(all.join(name));
    }
    let names = logged_in(&all)?;
    match names.as_slice() {
        [] => Err(Failure::no_keystore(format!("nobody is logged in at {}", all.display()))),
        [one] => Ok(all.join(one)),
        many => Err(Failure::usage(
            format!("{} users are logged in: {}", many.len(), many.join(", ")),
            "choose one with --identity NAME",
        )),
    }
}

/// The names of the users with a keystore in `all`.
pub fn logged_in(all: &Path) -> Result<Vec<String>, Failure> {
    let entries = match std::fs::read_dir(all) {
        Ok(entries) => entries,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(e) => return Err(Failure::file("read", all, &e)),
    };
    let mut out = Vec::new();
    for entry in entries {
        let entry = entry.map_err(|e| Failure::file("read", all, &e))?;
        if Keystore::exists(&entry.path()) {
            out.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    out.sort();
    Ok(out)
}

fn default_dir() -> Result<PathBuf, Failure> {
    let what = "no keystore given, and neither XDG_CONFIG_HOME nor HOME is set";
    let none = || Failure::usage(what, "name one with --keystore DIR or QUORATE_KEYSTORE");
    Ok(xdg_dir("XDG_CONFIG_HOME", ".config").ok_or_else(none)?.join("quorate/keystore"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deployment::ClientFile;

    #[test]
    fn the_only_keystore_is_meant_and_several_have_to_be_named() {
        let tmp = tempfile::tempdir().unwrap();
        std::fs::write(tmp.path().join("layout.toml"), "").unwrap();
        let d = Deployment {
            grant_life_s: crate::accounts::signer::GRANT_LIFE_S,
            dir: tmp.path().into(),
            file: ClientFile::default(),
            chosen_home: None,
        };
        let nobody = KeystoreChoice::default();
        let e = find(&nobody, Some(&d)).unwrap_err();
        assert_eq!(e.code.to_string(), "no_keystore");
        assert!(e.next.contains("quorate login --name"), "{e}");
        let put = |name: &str| {
            let dir = of_name(&nobody, Some(&d), name).unwrap();
            std::fs::create_dir_all(&dir).unwrap();
            std::fs::write(dir.join(super::super::keystore::DEVICE_FILE), "").unwrap();
            dir
        };
        let anna = put("anna");
        assert_eq!(find(&nobody, Some(&d)).unwrap(), anna);
        let boris = put("boris");
        let e = find(&nobody, Some(&d)).unwrap_err();
        assert!(e.what.contains("anna, boris") && e.next.contains("--identity"), "{e}");
        let choice = KeystoreChoice { name: Some("boris".into()), dir: None };
        assert_eq!(find(&choice, Some(&d)).unwrap(), boris);
        let choice = KeystoreChoice { dir: Some("/elsewhere".into()), ..choice };
        assert_eq!(find(&choice, Some(&d)).unwrap(), Path::new("/elsewhere"));
        for bad in ["", "../x", "A", "-a", &"a".repeat(33)] {
            assert!(of_name(&nobody, Some(&d), bad).is_err(), "{bad:?}");
        }
        std::fs::remove_file(tmp.path().join("layout.toml")).unwrap();
        let choice = KeystoreChoice { name: Some("anna".into()), dir: None };
        assert!(find(&choice, Some(&d)).is_err());
    }
}
