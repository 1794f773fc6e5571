//! Why a command has failed.

use crate::host::PathError;
use crate::remote::GUEST_PROFILE;
use manifests::ManifestError;
use node_client::output;
use protocol::message;
use protocol::message::Message;
use protocol::metadata::{MetadataError, VAULT_SECRET_BYTES_MAX};
use std::io;
use std::path::PathBuf;

/// The result of a command, or of one of its steps.
pub type Result<T, E = Error> = std::result::Result<T, E>;

type ReferenceError = <fetcher::Reference as std::str::FromStr>::Err;

/// Why a command has failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum Error {
    // Usage errors.
    #[error("{0}")]
    Usage(String),
    #[error("--name NAME is required")]
    NameRequired,
    #[error(
        "{0} was installed from another source; pass --name {0} to update it, or choose another name"
    )]
    OtherSource(String),
    #[error(
        "this node has no ssh; run the command on its host, or allow it in the web console with `trousseau config set console.allow+=host`"
    )]
    ServicesNotAllowed,
    #[error(
        "`app volume import` and `app volume export` need a shell on the node's host, or a context"
    )]
    VolumeCopyNeedsShell,
    #[error(
        "--from needs a shell on the node's host, or a context; without it, the scheduled backups are used"
    )]
    TargetNeedsShell,

    // Logins.
    #[error(transparent)]
    LoginOptions(#[from] servers::login::Error),
    #[error(transparent)]
    Login(#[from] crate::installer::login::LoginError),

    // Sources.
    #[error(
        "{0:?}: over ssh and in the web console, an application comes from an upload (`app install --name NAME < FILE`), or from an image with its tag, as in nginx:latest"
    )]
    HostSource(String),
    #[error(
        "{0} was installed from an upload; upload the new version with `app install --name {0} < FILE`"
    )]
    UploadedSource(String),
    #[error("the uploaded archive has no file {0:?}")]
    NotInArchive(PathBuf),
    #[error(
        "over ssh, a service must have the profile {GUEST_PROFILE:?}, and each listener an IP address and a port"
    )]
    NotAGuest,
    #[error("there is no upload; send the file on standard input")]
    NoUpload,
    #[error("its {0} is not a file")]
    NotAFile(String),
    #[error("{0}: {1}")]
    Reference(String, ReferenceError),
    #[error("{0}: {1} (an image in a registry comes first, and needs its tag, as in nginx:latest)")]
    Source(String, io::Error),
    #[error(
        "{0}: only the first argument can be a Compose file; merge files with --env COMPOSE_FILE=FIRST:SECOND"
    )]
    LateComposeFile(String),
    #[error("the source of {0} was not recorded; run `trousseau app install SOURCE --name {0}`")]
    UnknownSource(String),
    #[error("this needs the original files of {0}; run `trousseau app install SOURCE --name {0}`")]
    SourcesNotKept(String),
    #[error(
        "{0} is not available here, so there is nothing to update from; run `trousseau app install SOURCE --name {1}`"
    )]
    NothingToUpdate(String, String),
    #[error("{0}: {1}")]
    Pull(String, fetcher::Error),
    #[error("image {0:?}: {1}")]
    ComposeImage(String, ReferenceError),

    // Applications and their rights.
    #[error("no application {0:?} is installed; see `trousseau app list`")]
    NotInstalled(String),
    #[error("installation cancelled; --yes skips the confirmation")]
    Declined,
    #[error("the Compose file now asks for other rights; repeat the command")]
    RightsChanged,
    #[error("web sites are not enabled on this appliance; add [web] or [https] to its node.toml")]
    WebDisabled,
    #[error("--folder {0:?}: only a command on the host can grant this")]
    FolderNeedsShell(String),
    #[error("--folder {0}. Choose another directory")]
    Folder(io::Error),
    #[error("--listen with /tls needs the node's certificates; start the node with --https")]
    HttpsDisabled,
    #[error("{0}")]
    Idle(&'static str),
    #[error("--listen: {0}")]
    Listen(String),
    #[error(transparent)]
    Route(#[from] servers::RouteError),
    #[error("{0} does not belong to an installed application; move or remove it first")]
    ForeignData(PathBuf),
    #[error("`{0}` is not one of its rights. {1} is allowed to:\n{2}")]
    NoSuchRight(String, String, String),
    #[error("{0} uses {1}; run `trousseau app withdraw {0} --use {1}` first")]
    InUse(String, String),
    #[error("--bucket {0}: {1}")]
    Bucket(String, String),
    #[error(
        "{0} has lost its rights on the bucket {1}, which belongs to user {2}. Run `trousseau app withdraw {0} --bucket {1}`, or grant them again with `app install --bucket {1}`"
    )]
    BucketLost(String, String, String),
    #[error("--site must be a valid bucket name: {0}")]
    SiteName(s3_wire::names::InvalidBucketName),
    #[error("--site {0}: {1}")]
    SiteRefused(String, String),

    // Trials and kept versions.
    #[error("{0}\n{1}")]
    UndoFailed(Box<Self>, Box<Self>),
    #[error("{0}\nNothing has changed.")]
    Undone(Box<Self>),
    #[error("The previous version is not ready yet: {0}. See `trousseau app logs {1}`.")]
    PreviousNotReady(Box<Self>, String),
    #[error("it has not started")]
    NotRestarted,
    #[error(
        "{0}\nThe change may still take effect; see `trousseau app list`, and repeat the command if necessary."
    )]
    Uncertain(Box<Self>),
    #[error(
        "{0}\nThe previous containers and settings are back; see `trousseau app logs {1}`. The data was not reset, because other containers kept running. `trousseau app rollback {1}` returns to the data from before the update."
    )]
    TakenBack(Box<Self>, String),
    #[error(
        "The update could not be taken back: {0}\n`trousseau app rollback {1}` returns to the previous version and its data."
    )]
    NotTakenBack(Box<Self>, String),
    #[error(
        "this version of {0} is already installed, but it does not keep running; see `trousseau app logs {0}`. Use `trousseau app rollback {0}` to undo the last update, or --restart-all to install it again"
    )]
    UnchangedAndFailing(String),
    #[error("{0}\nIf it needs more time to start, use --wait SECONDS.")]
    NotReady(String),
    #[error("{}", .0.trim_end())]
    CrashedAfterRestore(String),
    #[error("{0} failed to start: {1}\n{2}")]
    Crashed(String, Box<Self>, String),
    #[error(
        "{0} failed to start: a container does not stay up\n{1}\nIf it exits only until another one is ready, use a longer --watch SECONDS."
    )]
    Unstable(String, String),
    #[error("on {0}: {1}")]
    RemoteTrial(String, String),
    #[error("{0} runs it, and has not begun the update; see `trousseau status` there")]
    TrialNotBegun(String),
    #[error("another update of {0} is in progress; wait until it has finished")]
    TrialInProgress(String),
    #[error("{0} has not reported the result of the update")]
    TrialLost(String),
    #[error("the update was interrupted")]
    TrialInterrupted,
    #[error("the request has expired, or the clocks of the nodes differ")]
    TrialExpired,
    #[error("it exited after it was ready")]
    ExitedAfterReady,
    #[error("its containers do not respond: {0}")]
    ContainersUnreachable(io::Error),
    #[error("{} is unhealthy: {}", .0, .1.escape_debug())]
    Unhealthy(String, String),
    #[error("no previous version of {0} is kept")]
    NoKeptVersion(String),
    #[error("the previous version of {0} is incomplete: {1} was removed")]
    KeptVersionIncomplete(String, PathBuf),
    #[error("cannot copy its files: {0}")]
    CopyFiles(io::Error),

    // Replicated applications.
    #[error(
        "the cluster has an application named {0}, which this node cannot run; choose another --name"
    )]
    NameTaken(String),
    #[error("this node does not have the current definition of {0}; see `trousseau status`")]
    Outdated(String),
    #[error(
        "the cluster has a volume named {0}; use it with `trousseau app rollback {0} --at latest`, or delete it with `trousseau app volume delete {0}`"
    )]
    VolumeExists(String),
    #[error("cannot store its files: {0}")]
    StoreFiles(io::Error),
    #[error("cannot fetch its files: {0}")]
    FetchFiles(io::Error),
    #[error("the new size is recorded, but {0} is not using it yet; see `trousseau status`")]
    GrowthPending(String),
    #[error("{0} cannot have a replicated volume: {1}")]
    NotReplicable(String, Box<Self>),
    #[error("the cluster has no {0} {1:?}; see `trousseau node list`, or use --anywhere")]
    UnknownPlace(&'static str, String),
    #[error("this node is not part of a cluster")]
    Standalone,
    #[error("the layout does not have three copies in three zones")]
    TooFewZones,
    #[error("it is a runtime")]
    IsRuntime,
    #[error("it uses {0}, which runs on this node only")]
    UsesLocal(String),
    #[error("its --folder exists on this node only")]
    HasFolder,
    #[error("this node does not run as root")]
    Unprivileged,
    #[error("this node runs in an unprivileged container, which cannot mount a volume")]
    InUserNamespace,
    #[error(
        "{0} consists of containers, so it needs a node that runs as root, with a range of user IDs for each application; see `trousseau doctor`"
    )]
    NoContainerIds(String),
    #[error("this node has no {0}")]
    NoDevice(&'static str),
    #[error(
        "{name} uses {feature}, which needs release 0.4 on all nodes, but {node} runs an earlier one. Upgrade that node, or {way_out}"
    )]
    OldMember {
        name: String,
        feature: &'static str,
        node: String,
        way_out: &'static str,
    },
    #[error("its definition is damaged, or needs a newer release")]
    DamagedRecord,
    #[error("the options of {0} exceed {VAULT_SECRET_BYTES_MAX} bytes after compression")]
    RecordTooLarge(String),
    #[error("{0} was changed concurrently by a command on another node")]
    Conflict(String),
    #[error("cannot read this node's key: {0}")]
    NodeKey(io::Error),
    #[error("cannot store the trusted nodes: {0}")]
    StoreTrust(io::Error),
    #[error("cannot create the bucket {0}: {1}")]
    CreateBucket(String, Box<Self>),
    #[error("a cluster can have at most {0} replicated application names")]
    TooManyNames(usize),
    #[error("the vault has no key for the volume of {0}")]
    NoVolumeKey(String),
    #[error("{}", lines(.0))]
    Sync(Vec<(String, Self)>),
    #[error("the cluster's definition is older than this node's")]
    OlderRecord,
    #[error("this node has an application of that name with its own data")]
    HasLocalData,
    #[error("it uses {0}, which this node cannot run")]
    UsesMissing(String),
    #[error(
        "it was installed on {0}, which this node does not trust. To allow that, run `trousseau node trust {0}`"
    )]
    Untrusted(String),
    #[error(
        "no member has signed it. After a restore from a backup, run `trousseau app rollback {0} --at latest`"
    )]
    Unsigned(String),

    // Backups and snapshots.
    #[error("{0} is a runtime, and has no data; functions are part of the store's backup")]
    RuntimeBackup(String),
    #[error("this node does not know its key yet")]
    KeyUnknown,
    #[error(
        "a backup of a directory must be restored with --local; you can then run `trousseau app volume replicate {0}`"
    )]
    LocalBackup(String),
    #[error("backup {0}: {1}")]
    BackupNote(String, serde_json::Error),
    #[error("no backups: {0}")]
    NoBackups(String),
    #[error("--at {0}: expected now, 2027-01-15 or 2027-01-15T03:00, in UTC")]
    InvalidTime(String),
    #[error("this node makes no scheduled backups; name a target with --from")]
    NoSchedule,
    #[error("the bucket {0} does not exist")]
    NoBucket(String),
    #[error("a volume can have at most {0} manual snapshots; remove the oldest with --keep N")]
    TooManySnapshots(usize),
    #[error("cannot flush the volume of {0}: {1}")]
    Flush(String, io::Error),
    #[error("the snapshot from before the last update no longer exists")]
    UndoSnapshotGone,
    #[error("its definition has disappeared")]
    RecordGone,
    #[error("{0}: {1}")]
    NotRestorable(String, Box<Self>),
    #[error("no snapshot at or before {0}; available: {1}")]
    NoSnapshot(String, String),

    // The data of volumes.
    #[error("{0} is installed; run `trousseau app uninstall {0}` first")]
    StillInstalled(String),
    #[error("nothing was deleted; --yes skips the confirmation")]
    DeletionDeclined,
    #[error(
        "the volume of {0} {1}. Run `trousseau app restore {0} --from TARGET`, or delete it with `trousseau app volume delete {0}`"
    )]
    RestoredVolume(String, &'static str),
    #[error("{0} already has a replicated volume")]
    AlreadyReplicated(String),
    #[error(
        "the cluster has another volume named {0}; `trousseau app volume delete {0}` deletes it"
    )]
    OtherVolume(String),
    #[error("nothing was changed; --yes skips the confirmation")]
    ImportDeclined,
    #[error("{0} is a cache, which is emptied at each start")]
    ImportIntoCache(String),
    #[error("{0} already exists")]
    Exists(PathBuf),
    #[error("cannot copy the data of {0}: {1}")]
    Export(String, io::Error),
    #[error("the cluster has no replicated volume named {0}")]
    NoVolume(String),
    #[error("cannot read the volume: {0}")]
    ReadVolume(#[from] volume_reader::Error),
    #[error("{} could not be read; the rest is {}", protocol::text::count(*.0, "path"), .1)]
    Unreadable(usize, &'static str),
    #[error("{0} has no replicated volume; its data is in {1}")]
    NotReplicated(String, PathBuf),
    #[error("cannot copy {0}: {1}")]
    Import(PathBuf, io::Error),
    #[error("the volume was not mounted; see `trousseau logs {0}`")]
    NotMounted(String),
    #[error(
        "the application failed over during the copy, and may not have the copied files; import them again"
    )]
    ImportUndone,
    #[error("--path {0}: `..` is not allowed")]
    ParentPath(PathBuf),

    // Operating an application.
    #[error("{0}: {1}")]
    Request(String, containers::requests::Error),
    #[error("{0} is stopped; `trousseau app run` runs a command in a new container")]
    ContainerStopped(String),
    #[error("{0}\nThe node keeps trying to start it; see `trousseau app logs {1}`")]
    NotUp(Box<Self>, String),
    #[error("the change is stored, but {0} has not reached that state yet; see `trousseau status`")]
    ChangePending(String),
    #[error("{0} is a runtime for functions, and has no process of its own")]
    RuntimeHasNoProcess(String),
    #[error("the running node has a release before 0.4; restart it with this program first")]
    OldNode,
    #[error(
        "{0} has no containers; `app exec`, `app run` and --container work for images and Compose files"
    )]
    NoContainers(String),
    #[error("choose a container of {0} with --container: {1}")]
    ChooseContainer(String, String),
    #[error("{0} runs on {1}; run this command there, or use `trousseau app move`")]
    Elsewhere(String, String),
    #[error("cannot run a command in {0}: {1}")]
    Exec(String, io::Error),
    #[error("the command exited with status {0}")]
    ExitStatus(u8),

    // Imports from other stores.
    #[error("{0:?} is not a valid HOST:PORT")]
    InvalidAddress(String),

    // Custom services.
    #[error("{0}: this node already has a service named {1}; choose another name")]
    ServiceExists(String, String),
    #[error("{0}: a built-in service has this name: choose another")]
    BuiltInName(String),
    #[error("no service {0:?} was added to this node with `trousseau service run`")]
    NoService(String),
    #[error("other services depend on it; stop them together:\n{0}")]
    HasDependents(ManifestError),
    #[error("{0}\nThe node keeps retrying; `trousseau service stop {1}` removes it")]
    ServiceNotReady(String, String),
    #[error(transparent)]
    ClusterService(#[from] crate::installer::replicated::services::Error),

    // The job, and its connection to the command line.
    #[error("the installer cannot enter its sandbox: {0}")]
    Sandbox(io::Error),
    #[error("cannot create a socket in the data directory: {0}")]
    Socket(io::Error),
    #[error("the node has not started the command; see `trousseau logs`")]
    NotStarted,
    #[error("another `trousseau bucket import` is running on this node")]
    ImportRunning,
    #[error("the command was interrupted on the node ({0}); see `trousseau logs`")]
    Interrupted(io::Error),

    // Errors of other crates and modules.
    #[error(transparent)]
    Recipe(#[from] crate::recipes::RecipeError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    File(#[from] PathError),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    #[error(transparent)]
    Service(#[from] crate::extra_services::Error),
    #[error(transparent)]
    Unpack(#[from] unpacker::Error),
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    #[error(transparent)]
    Store(#[from] s3_client::Failure),
    /// From `servers` or `node-client`, whose errors are only texts.
    #[error("{0}")]
    Library(String),
}

impl Error {
    /// The command's exit status.
    pub(crate) fn status(&self) -> u8 {
        match self {
            Self::Usage(_)
            | Self::NameRequired
            | Self::Recipe(_)
            | Self::OtherSource(_)
            | Self::ServicesNotAllowed
            | Self::VolumeCopyNeedsShell
            | Self::TargetNeedsShell => 2,
            Self::ExitStatus(status) => *status,
            _ => 1,
        }
    }

    /// The text, with a code for the common errors of the web console's forms.
    pub(crate) fn message(&self) -> Message {
        match self {
            Self::NotInstalled(name) => message!("app-not-installed" => self, name),
            Self::Declined => message!("app-declined" => self),
            Self::UploadedSource(name) => message!("app-from-upload" => self, name),
            Self::WebDisabled => message!("app-web-disabled" => self),
            Self::InUse(client, name) => message!("app-in-use" => self, client, name),
            Self::Conflict(name) => message!("app-conflict" => self, name),
            Self::NotReady(why) => message!("app-not-ready" => self, why),
            Self::Undone(why) => {
                let why = why.message();
                message!("app-undone" => self, why)
            }
            Self::Metadata(error) => error.message(),
            _ => self.to_string().into(),
        }
    }
}

impl From<String> for Error {
    fn from(text: String) -> Self {
        Self::Library(text)
    }
}

impl From<Error> for output::Error {
    fn from(error: Error) -> Self {
        match error.status() {
            2 => Self::Usage(error.to_string()),
            _ => Self::Failed(error.to_string()),
        }
    }
}

fn lines(problems: &[(String, Error)]) -> String {
    let lines = problems.iter().map(|(name, why)| format!("{name}: {why}."));
    Vec::from_iter(lines).join("\n")
}
