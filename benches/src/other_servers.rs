//! Other S3 servers with their default settings, for comparison. They listen on loopback only, and
//! their update checks and telemetry are off.

use crate::client::Connection;
use crate::cluster::{wait_for, zone_name};
use crate::error::Error;
use crate::load::Server;
use crate::load::worker::{plain, signed};
use crate::node::{Target, free_address, log_tail};
use crate::options::Options;
use serde_json::json;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// In the format that Garage requires.
const ACCESS_KEY: &str = "GK111111111111111111111111";
/// Also the secret of Garage's cluster.
const SECRET_KEY: &str = "2222222222222222222222222222222222222222222222222222222222222222";
const REGION: &str = "us-east-1";
/// As many as an SDK makes. SeaweedFS can respond to its first concurrent PUTs with status 500.
const RETRIES: usize = 2;

/// Starts the nodes of one kind of server, and configures them.
type Launch = fn(&mut OtherServer, &Options) -> Result<(), Error>;

/// A running server. Dropping it stops its nodes and deletes their data.
pub(crate) struct OtherServer {
    pub(crate) name: &'static str,
    program: PathBuf,
    directory: PathBuf,
    /// The process and the S3 endpoint of each node.
    nodes: Vec<(Child, Target)>,
}

/// Starts each server that the options name, and waits until it accepts objects.
pub(crate) fn start_all(options: &Options) -> Result<Vec<OtherServer>, Error> {
    let kinds: [(&str, &Option<PathBuf>, Launch); 3] = [
        ("Garage", &options.garage, garage),
        ("MinIO", &options.minio, minio),
        ("SeaweedFS", &options.seaweedfs, seaweedfs),
    ];
    let mut servers = Vec::new();
    for (name, program, launch) in kinds {
        let Some(program) = program else { continue };
        let mut server = OtherServer::new(name, program, &options.data)?;
        let started = launch(&mut server, options).and_then(|()| server.wait_until_ready());
        started.map_err(|error| {
            let log = log_tail(&server.directory);
            Error::Node(format!("{name}: {error}\nlast lines of its log:\n{log}"))
        })?;
        servers.push(server);
    }
    Ok(servers)
}

impl OtherServer {
    fn new(name: &'static str, program: &Path, data: &Path) -> Result<Self, Error> {
        let absolute =
            |path: &Path| fs::canonicalize(path).map_err(Error::io(path.display().to_string()));
        let program = absolute(program)?;
        let directory = absolute(data)?.join(format!("{name}-bench-{}", std::process::id()));
        fs::create_dir(&directory).map_err(Error::io(directory.display().to_string()))?;
        Ok(Self {
            name,
            program,
            directory,
            nodes: Vec::new(),
        })
    }

    pub(crate) fn server(&self) -> Server {
        let nodes = self.nodes.iter();
        let nodes = nodes.map(|(child, target)| (target.clone(), child.id().cast_signed()));
        let (targets, roots) = nodes.unzip();
        Server {
            targets,
            roots,
            retries: RETRIES,
        }
    }

    fn write(&self, name: &str, text: &str) -> Result<(), Error> {
        fs::write(self.directory.join(name), text).map_err(Error::io(name))
    }

    /// The program with these arguments, in its directory and without the user's settings.
    fn command(&self, args: &str) -> Command {
        let mut command = Command::new(&self.program);
        command
            .args(args.split_whitespace())
            .current_dir(&self.directory)
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
            .env("HOME", &self.directory)
            .stdin(Stdio::null());
        command
    }

    /// Starts a node that serves S3 at `address`.
    fn spawn(&mut self, command: &mut Command, address: String) -> Result<(), Error> {
        let path = self.directory.join("log");
        let log = || File::options().create(true).append(true).open(&path);
        command.stdout(log().map_err(Error::io("the log file"))?);
        command.stderr(log().map_err(Error::io("the log file"))?);
        let target = Target {
            address,
            access_key: ACCESS_KEY.into(),
            secret_key: SECRET_KEY.into(),
            region: REGION.into(),
        };
        let child = command.spawn().map_err(Error::io(self.name))?;
        self.nodes.push((child, target));
        Ok(())
    }

    /// Repeats `attempt` until it succeeds. Fails at once if a node has exited.
    fn retry<T>(
        &mut self,
        what: &str,
        attempt: impl Fn(&Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        wait_for(what, || {
            let mut nodes = self.nodes.iter_mut();
            match nodes.all(|(child, _)| matches!(child.try_wait(), Ok(None))) {
                true => attempt(self).map(|value| Some(Ok(value))),
                false => Ok(Some(Err(Error::Node("a node has exited".to_owned())))),
            }
        })?
    }

    /// Runs the program until it succeeds, and returns its output.
    fn run(&mut self, args: &str) -> Result<String, Error> {
        self.retry(args, |server| {
            let output = server.command(args).output().map_err(Error::io(args))?;
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
            match output.status.success() {
                true => Ok(text(&output.stdout)),
                false => Err(Error::Node(text(&output.stderr))),
            }
        })
    }

    fn wait_until_ready(&mut self) -> Result<(), Error> {
        self.retry("a first object", |server| {
            server.nodes.iter().try_for_each(|(_, target)| {
                let mut connection = Connection::open(target)?;
                connection.expect(&plain("PUT", "/ready", ""), &[200, 409])?;
                connection.expect(&signed("/ready/object", b"."), &[200])?;
                Ok(())
            })
        })
    }
}

impl Drop for OtherServer {
    fn drop(&mut self) {
        // The data is deleted, so a clean shutdown would only cost time.
        for (child, _) in &mut self.nodes {
            let _ = child.kill();
            let _ = child.wait();
        }
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// Garage, with as many nodes, zones and copies as Trousseau. By default it does not sync.
fn garage(server: &mut OtherServer, options: &Options) -> Result<(), Error> {
    let copies = options.node_count().min(3);
    for node in 0..options.node_count() {
        let (address, rpc) = (free_address()?, free_address()?);
        let config = format!(
            "metadata_dir = 'meta{node}'\ndata_dir = 'data{node}'\nreplication_factor = {copies}\n\
             rpc_bind_addr = '{rpc}'\nrpc_public_addr = '{rpc}'\nrpc_secret = '{SECRET_KEY}'\n\
             [s3_api]\ns3_region = '{REGION}'\napi_bind_addr = '{address}'\n"
        );
        server.write(&format!("{node}.toml"), &config)?;
        let mut command = server.command(&format!("-c {node}.toml server"));
        // The default level logs each request.
        server.spawn(command.env("RUST_LOG", "error"), address)?;
    }
    for (node, zone) in options.node_zones().into_iter().map(zone_name).enumerate() {
        let id = server.run(&format!("-c {node}.toml node id -q"))?;
        if node > 0 {
            server.run(&format!("-c 0.toml node connect {id}"))?;
        }
        server.run(&format!(
            "-c 0.toml layout assign -z {zone} -c 100G {id:.16}"
        ))?;
    }
    server.run("-c 0.toml layout apply --version 1")?;
    server.run(&format!(
        "-c 0.toml key import --yes {ACCESS_KEY} {SECRET_KEY}"
    ))?;
    server.run(&format!("-c 0.toml key allow --create-bucket {ACCESS_KEY}"))?;
    Ok(())
}

/// One MinIO node with one drive.
fn minio(server: &mut OtherServer, _: &Options) -> Result<(), Error> {
    let address = free_address()?;
    let mut command = server.command(&format!("server --address {address} data"));
    command.envs([
        ("MINIO_ROOT_USER", ACCESS_KEY),
        ("MINIO_ROOT_PASSWORD", SECRET_KEY),
        ("MINIO_UPDATE", "off"),
        ("MINIO_CALLHOME_ENABLE", "off"),
        ("MINIO_BROWSER", "off"),
    ]);
    server.spawn(&mut command, address)
}

/// SeaweedFS with its master, volume server, filer and S3 gateway in one process.
fn seaweedfs(server: &mut OtherServer, _: &Options) -> Result<(), Error> {
    let identity = json!({
        "name": "bench",
        "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}],
        "actions": ["Admin", "Read", "Write", "List"],
    });
    server.write("s3.json", &json!({"identities": [identity]}).to_string())?;
    let port = |address: &str| address.rsplit(':').next().unwrap_or_default().to_owned();
    let address = free_address()?;
    // Each bucket takes 7 volumes, and the default allows only 8.
    let mut args = format!(
        "server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none \
         -volume.max=1000 -filer.localSocket=filer.sock -s3 -s3.config=s3.json \
         -s3.localSocket=s3.sock -s3.port.iceberg=0 -s3.port={} -s3.port.grpc={}",
        port(&address),
        port(&free_address()?)
    );
    for part in ["master", "volume", "filer"] {
        let (http, grpc) = (port(&free_address()?), port(&free_address()?));
        args += &format!(" -{part}.port={http} -{part}.port.grpc={grpc}");
    }
    let mut command = server.command(&args);
    server.spawn(&mut command, address)
}
