//! `trousseau context`: names the clusters that this computer reaches over ssh.

use crate::control;
use crate::output::{Output, warn};
use crate::running_node::field;
use clap::{Args, Subcommand};
use command_syntax::local;
use console::report::Report;
use node_client::context::{Address, Context, HostKeys, Login, Node};
use serde_json::{Value, json};
use std::path::PathBuf;

#[derive(Subcommand)]
pub(super) enum Command {
    /// List the contexts of this user.
    #[command(add = local("context list"))]
    List,
    /// Show the key and the nodes of a context.
    #[command(add = local("context show home"))]
    Show {
        /// The context.
        name: String,
    },
    /// Name a cluster, or add nodes to its context.
    ///
    /// It logs in to each node, and ssh asks you to confirm each unknown host key. Commands try the
    /// nodes in this order. See docs/operations/ssh.md#contexts.
    #[command(add = local("context add home attic.example.org 192.168.1.20:2222"))]
    Add(AddOptions),
    /// Use a context for the commands that have neither --context nor --data.
    ///
    /// It does not apply in a directory that has ./trousseau-data.
    #[command(add = local("context use home\ncontext use --none"))]
    Use {
        /// The context.
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Use the node on this computer again.
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// Forget a context or one of its nodes, with the host keys. The cluster is not changed.
    #[command(add = local("context remove home\ncontext remove home/attic"))]
    Remove {
        /// The context, or one node of it.
        #[arg(value_name = "NAME[/NODE]")]
        name: String,
    },
}

#[derive(Args)]
pub(super) struct AddOptions {
    /// A name of your choice.
    name: String,
    /// The ssh address of a node, or a host in ~/.ssh/config.
    #[arg(required = true, value_name = "HOST[:PORT]", value_parser = |text: &str| Address::try_from(text.to_owned()))]
    addresses: Vec<Address>,
    /// Log in with this ssh key. Without it, ssh uses its agent and its default keys.
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
    /// Trust unknown host keys without asking. A changed key is still refused.
    #[arg(long)]
    accept_host_keys: bool,
}

impl Command {
    pub(super) fn run(self) -> Result<Output, String> {
        match self {
            Self::List => list(),
            Self::Show { name } => show(&Context::load(&name)?),
            Self::Add(options) => options.run(),
            Self::Use { name, .. } => {
                name.as_deref().map(Context::load).transpose()?;
                Context::set_default(name.as_deref())?;
                let target = name
                    .as_ref()
                    .map_or("the node on this computer".into(), |name| {
                        format!("the context {name}")
                    });
                Ok((
                    format!("Commands and scripts without --data or --context now use {target}.\n"),
                    json!({"default": name}),
                ))
            }
            Self::Remove { name } => {
                remove(&name)?;
                Ok((
                    format!("Removed {name} from this computer.\n"),
                    json!({"removed": name}),
                ))
            }
        }
    }
}

impl AddOptions {
    fn run(self) -> Result<Output, String> {
        let (name, mut context) = (&self.name, Context::named(&self.name)?);
        if context.exists() {
            context = Context::load(name)?;
        }
        if let Some(file) = &self.identity {
            let found = file.metadata().and_then(|_| std::path::absolute(file));
            context.identity = Some(found.map_err(|error| format!("{}: {error}", file.display()))?);
        }
        context.create_directory()?;
        let added = self.add_nodes(&mut context);
        if added.is_err() && !context.exists() {
            context.remove()?;
        }
        let mut text = added?;
        context.save()?;
        if Context::default_name()?.as_ref() != Some(&context.name) {
            text += &format!(
                "Use it with --context {name}, or make it the default: `trousseau context use {name}`\n"
            );
        }
        Ok((text, describe(&context)?))
    }

    /// Returns a line for each node.
    fn add_nodes(&self, context: &mut Context) -> Result<String, String> {
        let (host_keys, hint) = match self.accept_host_keys {
            true => (HostKeys::AcceptNew, ""),
            false => (
                HostKeys::Ask,
                "\nWithout a terminal, an unknown host key needs --accept-host-keys.",
            ),
        };
        let mut text = String::new();
        for address in self.addresses.iter().cloned() {
            let (login, greeting) = Login::open(context, &address, host_keys).map_err(|why| {
                let hint = if why.contains("Host key") { hint } else { "" };
                format!("cannot log in to {address}: {why}{hint}")
            })?;
            let (name, members) = (greeting.node, members(&login)?);
            let key = members.iter().find(|row| field(row, "name") == name);
            let key = key.map_or("", |row| field(row, "key")).to_owned();
            // Otherwise a command could fail over to another cluster.
            let is_member = |node: &Node| members.iter().any(|row| field(row, "key") == node.key);
            if !context.nodes.is_empty() && !context.nodes.iter().any(is_member) {
                return Err(format!(
                    "{name} at {address} is not in the same cluster as the other nodes of {}",
                    context.name
                ));
            }
            text += &format!(
                "Added {name} at {address}. Your key has the {} role.\n",
                greeting.role.as_str()
            );
            let node = Node { name, address, key };
            match context.nodes.iter_mut().find(|old| old.name == node.name) {
                Some(old) => *old = node,
                None => context.nodes.push(node),
            }
        }
        Ok(console::report::printable(&text))
    }
}

/// Empty if the node cannot list them, for example while its disk is locked.
fn members(login: &Login) -> Result<Vec<Value>, String> {
    let (_, text) = login.call(control::command(&["members"], true, None), None)?;
    Ok(serde_json::from_str(&text).unwrap_or_default())
}

fn describe(context: &Context) -> Result<Value, String> {
    let is_default = Context::default_name()?.as_ref() == Some(&context.name);
    Ok(
        json!({"name": context.name, "default": is_default, "identity": context.identity, "nodes": context.nodes}),
    )
}

fn list() -> Result<Output, String> {
    let (mut rows, mut all) = (Vec::new(), Vec::new());
    for name in Context::names()? {
        if let Ok(context) = Context::load(&name).inspect_err(|why| warn(why)) {
            let (facts, nodes) = (
                describe(&context)?,
                Vec::from_iter(context.nodes.iter().map(|node| &*node.name)),
            );
            rows.push(
                json!({"name": name, "default": facts.get("default"), "nodes": nodes.join(", ")}),
            );
            all.push(facts);
        }
    }
    Ok((
        Report::Table(&["name", "default", "nodes"], rows).render(false),
        all.into(),
    ))
}

fn show(context: &Context) -> Result<Output, String> {
    let facts = Report::Facts(
        json!({"identity": context.identity, "directory": context.directory.to_string_lossy()}),
    );
    let nodes = Report::Table(
        &["name", "address"],
        context.nodes.iter().map(|node| json!(node)).collect(),
    );
    Ok((
        Report::Page(vec![facts, nodes], Value::Null).render(false),
        describe(context)?,
    ))
}

fn remove(name: &str) -> Result<(), String> {
    let Some((name, node)) = name.split_once('/') else {
        // A damaged context can be removed, too.
        let context = Context::named(name)?;
        return if context.exists() {
            context.remove()
        } else {
            Context::load(name).map(drop)
        };
    };
    let mut context = Context::load(name)?;
    let node = context.take_node(node)?;
    // The key may be in the user's own known_hosts instead.
    let _ = std::fs::remove_file(context.known_hosts(&node.address));
    match context.nodes.is_empty() {
        true => context.remove(),
        false => context.save(),
    }
}
