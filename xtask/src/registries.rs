//! The soak's programs and libraries that Debian lacks. Each is installed in its own directory below `target`.

use std::path::Path;
use std::process::Command;

use crate::cargo::target_directory;

/// The directory, the installer, and its arguments. The last argument takes the directory.
const WANTED: [(&str, &str, &str); 6] = [
    ("schemathesis", "python3", "-m pip install -q schemathesis==4.32.5 --target"),
    ("javascript", "npm", "install --silent --ignore-scripts typescript@5 oxlint@1 --prefix"),
    ("imapclient", "python3", "-m pip install -q imapclient==4.1.0 --target"),
    ("imapflow", "npm", "install --silent --ignore-scripts imapflow@2.10.2 --prefix"),
    ("minio", "micromamba", "create -q -y -c conda-forge minio-server -p"),
    ("opensearch", "micromamba", "create -q -y -c conda-forge opensearch=3.5 -p"),
];

pub(crate) fn install_if_possible(root: &Path) {
    for (name, installer, arguments) in WANTED {
        let directory = target_directory(root).join(name);
        if !directory.exists()
            && !Command::new(installer)
                .args(arguments.split(' '))
                .arg(&directory)
                .status()
                .is_ok_and(|status| status.success())
        {
            // A partial installation would fail the test instead of skipping it.
            let _ = std::fs::remove_dir_all(&directory);
            println!("cannot install {name} with {installer}; its test is skipped");
        }
    }
}
