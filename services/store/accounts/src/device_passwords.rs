//! The passwords with which mail programs and other devices log in to applications, through LDAP.
//!
//! They are random, so a fast hash is enough, and failures need no lockout. None of them is a proof
//! for the console.

use crate::Service;
use crate::encoding::{Bytes, sha256};
use crate::registry::{Account, to_error};
use members::{Application, vault};
use protocol::accounts::{AccountsAnswer, AccountsError};
use protocol::message;
use protocol::metadata::scope::members::APPLICATION_PREFIX;
use runtime::log::LimitWarning;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use subtle::ConstantTimeEq;

/// They share [`protocol::metadata::LOGIN_BYTES_MAX`] with the passkeys.
const DEVICE_PASSWORDS_MAX: usize = 10;
const NAME_CHARACTERS_MAX: usize = 40;
/// On the first keyboard of a phone, and unlike any digit.
const ALPHABET: &str = "abcdefghijkmnpqrstuvwxyz";
/// 91 bits.
const LETTERS: usize = 20;
const LETTERS_PER_GROUP: usize = 5;

static WRONG_PASSWORD: LimitWarning = LimitWarning::new();

#[derive(Serialize, Deserialize)]
pub(crate) struct DevicePassword {
    /// Unique within the account.
    name: String,
    hash: Bytes,
    created_ms: u64,
}

#[derive(Deserialize)]
pub(crate) struct DeviceRequest {
    name: String,
    /// A removal needs none.
    #[serde(default)]
    confirmation: String,
}

impl Service {
    /// The response has the only copy of the password.
    ///
    /// Release 0.3 drops device passwords when it rewrites a record. They therefore need an
    /// application with `--ldap`, which can be installed only after all members were upgraded.
    pub(crate) async fn add_device_password(
        &self,
        mut account: Account,
        session: &str,
        request: DeviceRequest,
    ) -> Result<Value, AccountsError> {
        self.check_confirmation(session, &request.confirmation)
            .await?;
        let name = request.name.trim();
        check_addition(&account.record.device_passwords, name).map_err(AccountsError::Invalid)?;
        let Some(login_name) = self.ldap_login_name(&account).await? else {
            return Err(AccountsError::Invalid(message!(
                "device-password-unused",
                "none of your applications uses device passwords"
            )));
        };
        let password = generate(u128::from_le_bytes(runtime::random()));
        account.record.device_passwords.push(DevicePassword {
            name: name.into(),
            hash: Bytes(hash(&password)),
            created_ms: runtime::unix_ms(),
        });
        let saved = self.registry.save(&mut account, None).await;
        saved.map_err(to_error)?;
        runtime::info!("{} added the device password {name:?}", account.user);
        Ok(json!({"name": name, "login_name": login_name, "password": password}))
    }

    pub(crate) async fn remove_device_password(
        &self,
        mut account: Account,
        DeviceRequest { name, .. }: DeviceRequest,
    ) -> Result<Value, AccountsError> {
        let all = &mut account.record.device_passwords;
        let Some(index) = all.iter().position(|one| one.name == name) else {
            return Err(AccountsError::Invalid(message!(
                "device-password-unknown",
                "no device password has this name"
            )));
        };
        all.remove(index);
        let saved = self.registry.save(&mut account, None).await;
        saved.map_err(to_error)?;
        runtime::info!("{} removed the device password {name:?}", account.user);
        Ok(json!({}))
    }

    /// The response to `methods`. It mentions device passwords if the user has or can add one.
    pub(crate) async fn list_methods_and_devices(
        &self,
        account: &Account,
    ) -> Result<Value, AccountsError> {
        let (mut methods, all) = (self.list_methods(account), &account.record.device_passwords);
        let login_name = self.ldap_login_name(account).await?;
        if let Some(fields) = methods.as_object_mut()
            && (login_name.is_some() || !all.is_empty())
        {
            let describe =
                |one: &DevicePassword| json!({"name": one.name, "created_ms": one.created_ms});
            fields.insert(
                "device_passwords".into(),
                all.iter().map(describe).collect(),
            );
            fields.insert("login_name".into(), login_name.into());
        }
        Ok(methods)
    }

    /// The caller has checked that the user may use the application.
    pub(crate) async fn check_device_password(
        &self,
        user: &str,
        password: &str,
    ) -> Result<AccountsAnswer, AccountsError> {
        let (account, hash) = (self.registry.account(user).await?, hash(password));
        let mut all = account.iter().flat_map(|one| &one.record.device_passwords);
        if all.any(|one| one.hash.0.ct_eq(&hash).into()) {
            return Ok(AccountsAnswer::Accepted);
        }
        WRONG_PASSWORD.log(format_args!("wrong device password for {user:?}"));
        Err(AccountsError::Denied("wrong device password".into()))
    }

    /// `None` if no application sees the user through LDAP.
    async fn ldap_login_name(&self, account: &Account) -> Result<Option<String>, AccountsError> {
        let applications = vault::list::<Application>(&self.registry, APPLICATION_PREFIX).await;
        let applications = applications.map_err(to_error)?.into_iter();
        let groups = Vec::from_iter(applications.flat_map(|(_, one)| one.ldap_groups));
        if groups.is_empty() {
            return Ok(None);
        }
        let member = members::find_member(&self.registry, &account.user, &groups).await;
        Ok(member.map_err(to_error)?.map(|member| member.login_name))
    }
}

fn check_addition(existing: &[DevicePassword], name: &str) -> Result<(), message::Message> {
    let length = name.chars().count();
    if !(1..=NAME_CHARACTERS_MAX).contains(&length) || name.contains(char::is_control) {
        Err(message!(
            "device-password-name",
            "the name of a device is one line of 1 to {max} characters",
            max = NAME_CHARACTERS_MAX
        ))
    } else if existing.iter().any(|one| one.name == name) {
        Err(message!(
            "device-password-exists",
            "a device password already has this name"
        ))
    } else if existing.len() >= DEVICE_PASSWORDS_MAX {
        Err(message!(
            "device-password-limit",
            "the limit is {max} device passwords",
            max = DEVICE_PASSWORDS_MAX
        ))
    } else {
        Ok(())
    }
}

fn generate(mut random: u128) -> String {
    let (mut password, base) = (String::new(), ALPHABET.len() as u128);
    for index in 0..LETTERS {
        if index > 0 && index.is_multiple_of(LETTERS_PER_GROUP) {
            password.push('-');
        }
        password.extend(ALPHABET.chars().nth((random % base) as usize));
        random /= base;
    }
    password
}

/// Ignores case, hyphens and spaces, because people copy the password by hand.
fn hash(password: &str) -> Vec<u8> {
    sha256(password.replace(['-', ' '], "").to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_letter_uses_its_own_random_bits() {
        assert_eq!(generate(1 + 2 * 24), "bcaaa-aaaaa-aaaaa-aaaaa");
        assert_eq!(generate(23 * 24_u128.pow(19)), "aaaaa-aaaaa-aaaaa-aaaaz");
    }
}
