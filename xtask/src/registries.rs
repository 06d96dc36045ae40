//! The tests' programs and libraries that Debian lacks. Each is installed in its own directory below `target`.

use std::path::Path;
use std::process::Command;

use crate::cargo::target_directory;

/// The directory, the installer, and its arguments. The last argument takes the directory.
type Package = (&'static str, &'static str, &'static str);

const GATE: [Package; 1] = [("minio", "micromamba", "create -q -y -c conda-forge minio-server -p")];
const QUALIFICATION: [Package; 9] = [
    ("schemathesis", "python3", "-m pip install -q schemathesis==4.32.5 --target"),
    ("javascript", "npm", "install --silent --ignore-scripts typescript@5 oxlint@1 --prefix"),
    ("imapclient", "python3", "-m pip install -q imapclient==4.1.0 --target"),
    ("imapflow", "npm", "install --silent --ignore-scripts imapflow@2.10.2 --prefix"),
    ("jmap-python", "python3", "-m pip install -q jmaplib==3.0.1 jmapc==0.4.0 --target"),
    ("python-checks", "python3", "-m pip install -q ruff==0.14.0 mypy==1.18.2 --target"),
    ("jmap-jam", "npm", "install --silent --ignore-scripts jmap-jam@0.13.1 --prefix"),
    ("opensearch", "micromamba", "create -q -y -c conda-forge opensearch=3.5 -p"),
    (
        "kubernetes",
        "micromamba",
        "create -q -y -c conda-forge kubernetes-helm kubernetes-server kubernetes-client etcd docker-compose -p",
    ),
];

pub(crate) fn install_for_gate(root: &Path) {
    install(root, &GATE);
}

pub(crate) fn install_for_qualification(root: &Path) {
    install(root, &QUALIFICATION);
}

fn install(root: &Path, packages: &[Package]) {
    for (name, installer, arguments) in packages {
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
            println!("cannot install {name} with {installer}; its tests cannot run");
        }
    }
}
