//! A single Garage node with default settings, for comparison.

use crate::error::Error;
use crate::node::{Target, free_address, terminate};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The maximum number of attempts, 100 ms apart, to reach the server during startup.
const ATTEMPTS_MAX: usize = 100;

/// A running server. Its directory is removed when it is dropped.
pub(crate) struct Garage {
    child: Child,
    directory: PathBuf,
    pub(crate) target: Target,
}

impl Garage {
    /// Starts `program` on a new directory below `data`, with a layout and a key.
    pub(crate) fn start(program: &Path, data: &Path) -> Result<Self, Error> {
        let directory = data.join(format!("garage-bench-{}", std::process::id()));
        let (address, rpc) = (free_address()?, free_address()?);
        let (key, secret) = (format!("GK{}", "1".repeat(24)), "2".repeat(64));
        let (root, config) = (directory.display(), directory.join("garage.toml"));
        let text = format!(
            "metadata_dir = '{root}/meta'\ndata_dir = '{root}/data'\nreplication_factor = 1\n\
             rpc_bind_addr = '{rpc}'\nrpc_public_addr = '{rpc}'\nrpc_secret = '{secret}'\n\
             [s3_api]\ns3_region = 'garage'\napi_bind_addr = '{address}'\n"
        );
        let written = fs::create_dir(&directory).and_then(|()| fs::write(&config, text));
        written.map_err(Error::io(root.to_string()))?;
        let command = |args: &str| {
            let mut command = Command::new(program);
            command
                .arg("-c")
                .arg(&config)
                .args(args.split_whitespace())
                .env("RUST_LOG", "error");
            command
        };
        let run = |args: &str| {
            for _ in 0..ATTEMPTS_MAX {
                let output = command(args).output().map_err(Error::io("garage"))?;
                if output.status.success() {
                    return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
                }
                std::thread::sleep(Duration::from_millis(100));
            }
            Err(Error::Node(format!("`garage {args}` failed")))
        };
        let child = command("server").stdout(Stdio::null()).spawn();
        let garage = Self {
            child: child.map_err(Error::io(program.display().to_string()))?,
            directory,
            target: Target {
                address,
                access_key: key.clone(),
                secret_key: secret.clone(),
                region: "garage".into(),
            },
        };
        run(&format!(
            "layout assign -z home -c 100G {:.16}",
            run("node id -q")?
        ))?;
        run("layout apply --version 1")?;
        run(&format!("key import --yes {key} {secret}"))?;
        run(&format!("key allow --create-bucket {key}"))?;
        Ok(garage)
    }

    pub(crate) fn pid(&self) -> Option<i32> {
        self.child.id().try_into().ok()
    }
}

impl Drop for Garage {
    fn drop(&mut self) {
        terminate(&mut self.child);
        let _ = fs::remove_dir_all(&self.directory);
    }
}
