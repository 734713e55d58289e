//! The commands that create folders with new keys: `init`, `cert member` and `cert client`.

use std::{
    collections::BTreeSet,
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use time::Duration;

use super::{
    address::{self, MemberAddress},
    authority::Side,
    directory::{CONFIGURATION, Directory, ROOT},
    files::NewFolders,
    lifetime, maintain,
    texts::{self, Bootstrap, Configuration, MemberUrls, shell_word},
};
use crate::cli::{
    emit,
    fail::{Failure, Outcome},
    gnu_flags::Flags,
    private_file,
};

/// Runs `init`.
pub fn init(flags: &Flags, path: &Path) -> Outcome {
    let members = flags.args.iter().map(|text| MemberAddress::parse(text)).collect::<Result<Vec<_>, _>>()?;
    let cluster: Vec<MemberUrls> = members.iter().map(MemberUrls::of).collect();
    check_distinct(&cluster)?;
    let lifetime = lifetime(flags)?;
    if path.join("ca").exists() {
        return Err(Failure::error(format!(
            "{} has a cluster's keys, and they are left as they are: give another --dir for another cluster",
            path.display()
        )));
    }

    let mut folders = NewFolders::default();
    folders.create(&path.join("ca"))?;
    folders.create(&path.join("members"))?;
    let directory = Directory::open(path)?;
    directory.authority(Side::Peer).create()?;
    directory.authority(Side::Client).create()?;
    let bootstrap = Bootstrap::New { token: format!("kontiki-{:016x}", rand::random::<u64>()) };
    let mut starts = String::new();
    for member in &members {
        let new = NewMember::new(flags, &directory, member, &[])?;
        new.write(&mut folders, &cluster, &bootstrap, lifetime)?;
        starts += &new.start_commands();
    }
    write_client(&directory, &mut folders, ROOT, lifetime)?;
    folders.keep();

    let admin = directory.admin_folder();
    let text = format!(
        "Wrote the cluster's files to {path}. Its folder ca has the CAs' keys, which belong on no member.\n\n\
         1. Start the members:\n{starts}\n\
         2. Turn authentication on. Until then, each client with a certificate may do everything:\n     {}\n\n\
         3. Work as root:\n     . {}\n     kontiki ctl doctor\n",
        shell_word(&admin.join("enable-auth")),
        shell_word(&admin.join("env")),
        path = path.display(),
    );
    emit(text.into())
}

/// Runs `cert member`.
pub fn member(flags: &Flags, path: &Path) -> Outcome {
    let member = MemberAddress::parse(&flags.args[0])?;
    let lifetime = lifetime(flags)?;
    let directory = Directory::open(path)?;
    check_absent(&directory.member_folder(&member.name))?;
    let mut cluster = directory.members()?;
    let others = cluster.iter().map(|other| other.name.as_str()).collect::<Vec<_>>().join(", ");
    cluster.push(MemberUrls::of(&member));
    check_distinct(&cluster)?;
    let new = NewMember::new(flags, &directory, &member, &cluster)?;
    let mut folders = NewFolders::default();
    new.write(&mut folders, &cluster, &Bootstrap::Existing, lifetime)?;
    directory.write_variables()?;
    folders.keep();
    maintain::warn_of_expiring_cas(&directory)?;

    let text = format!(
        "Wrote {}, for a cluster whose other members are exactly {others}.\n\n\
         1. Announce the member:\n     kontiki ctl member add {} --peer-urls {} --learner\n\n\
         2. Start it:\n{}\n\
         3. Make it a voter, with the id from the first step:\n     kontiki ctl member promote ID\n",
        directory.member_folder(&member.name).display(),
        member.name,
        shell_word(Path::new(&member.peer_url())),
        new.start_commands(),
    );
    emit(text.into())
}

/// Runs `cert client`.
pub fn client(flags: &Flags, path: &Path) -> Outcome {
    let user = &flags.args[0];
    address::check_name(user, "._-@:")?;
    let lifetime = lifetime(flags)?;
    let directory = Directory::open(path)?;
    let folder = directory.client_folder(user);
    check_absent(&folder)?;
    let mut folders = NewFolders::default();
    write_client(&directory, &mut folders, user, lifetime)?;
    folders.keep();
    maintain::warn_of_expiring_cas(&directory)?;

    let mut text = format!("Wrote ca.pem, client.pem and client.key to {}.\n", folder.display());
    if user != ROOT {
        text += &format!(
            "With authentication on, the client needs a user and a role:\n  \
             kontiki ctl user add {user} --no-password\n  kontiki ctl user grant-role {user} ROLE\n"
        );
    }
    emit(text.into())
}

fn check_absent(folder: &Path) -> Outcome {
    if !folder.exists() {
        return Ok(());
    }
    Err(Failure::error(format!(
        "{} exists, and no key is overwritten. kontiki cert renew keeps its keys; for new ones, move that folder out of \
         --dir first",
        folder.display()
    )))
}

/// Fails if two members have the same name, or two of their ports the same address.
fn check_distinct(cluster: &[MemberUrls]) -> Outcome {
    let mut seen = BTreeSet::new();
    for member in cluster {
        for text in [&member.name, &member.advertise_client_urls, &member.initial_advertise_peer_urls] {
            if !seen.insert(text) {
                return Err(Failure::args(format!(
                    "{text} is taken twice, the second time by {}. Each member needs its own name, and its own two \
                     ports",
                    member.name
                )));
            }
        }
    }
    Ok(())
}

fn write_client(directory: &Directory, folders: &mut NewFolders, user: &str, lifetime: Duration) -> Outcome {
    folders.create(&directory.client_folder(user))?;
    directory.issue(&directory.client_holder(user), Vec::new(), lifetime)?;
    if user != ROOT {
        return Ok(());
    }
    directory.write_variables()?;
    let program = std::env::current_exe().unwrap_or_else(|_| "kontiki".into());
    let script = directory.admin_folder().join("enable-auth");
    private_file::create(&script, texts::enable_auth_script(&program).as_bytes())?;
    fs::set_permissions(&script, Permissions::from_mode(0o700))
        .map_err(|error| private_file::cannot_write(&script, &error))
}

/// A member whose folder is to be written, with the paths that it has on its machine.
struct NewMember<'a> {
    directory: &'a Directory,
    address: &'a MemberAddress,
    installed_folder: PathBuf,
    data_dir: PathBuf,
}

impl<'a> NewMember<'a> {
    /// Unless a flag says otherwise, the member's directories are beside those of the `others`.
    fn new(
        flags: &Flags,
        directory: &'a Directory,
        address: &'a MemberAddress,
        others: &[MemberUrls],
    ) -> Result<Self, Failure> {
        let choose_parent = |flag: &str, others_parent: Option<&Path>, on_loopback: &str, elsewhere: &str| {
            // A path into --dir fits only a member on loopback.
            let others_parent = others_parent.filter(|path| !path.starts_with(&directory.absolute));
            match (flags.text(flag), others_parent) {
                ("", Some(path)) => Ok(path.to_owned()),
                ("", None) if address.host.is_loopback() => Ok(directory.absolute.join(on_loopback)),
                ("", None) => Ok(PathBuf::from(elsewhere)),
                (given, _) if given.starts_with('/') => Ok(PathBuf::from(given)),
                (given, _) => {
                    Err(Failure::args(format!("--{flag} must be an absolute path, unlike {given:?}")))
                }
            }
        };

        let others_config_parent = others.iter().find_map(MemberUrls::config_parent);
        let config_parent = choose_parent("config-dir", others_config_parent, "members", "/etc/kontiki")?;
        let others_data_parent = others.iter().find_map(MemberUrls::data_parent);
        let data_parent = choose_parent("data-dir", others_data_parent, "data", "/var/lib/etcd")?;
        Ok(Self {
            directory,
            address,
            installed_folder: config_parent.join(&address.name),
            data_dir: data_parent.join(&address.name),
        })
    }

    fn write(
        &self,
        folders: &mut NewFolders,
        cluster: &[MemberUrls],
        bootstrap: &Bootstrap,
        lifetime: Duration,
    ) -> Outcome {
        let folder = self.directory.member_folder(&self.address.name);
        folders.create(&folder)?;
        for holder in self.directory.member_holders(&self.address.name) {
            self.directory.issue(&holder, self.address.hosts(), lifetime)?;
        }
        let configuration = Configuration {
            member: self.address,
            folder: &self.installed_folder,
            data_dir: &self.data_dir,
            cluster,
            bootstrap,
        };
        private_file::create(&folder.join(CONFIGURATION), configuration.text().as_bytes())
    }

    /// Returns the lines that tell the operator how to start the member.
    fn start_commands(&self) -> String {
        let name = &self.address.name;
        let start =
            format!("kontiki --config-file {}", shell_word(&self.installed_folder.join(CONFIGURATION)));
        if self.installed_folder == self.directory.absolute.join("members").join(name) {
            return format!("     {start} &\n");
        }
        format!(
            "   On {}, with a copy of {} at {} that belongs to the member's user:\n     {start}\n",
            self.address.host,
            self.directory.member_folder(name).display(),
            self.installed_folder.display(),
        )
    }
}
