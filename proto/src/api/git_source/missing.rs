//! Describes what a commit needs and its Git source lacks.

use crate::api::grant::shell_word;
use crate::v1::{GitMissingInputs, MissingVariable};

impl GitMissingInputs {
    /// The value with which a project is loaded in place of a missing variable, to find what else it
    /// needs. It is valid as a port, a tag and part of a name. Findings that contain it are dropped.
    pub const PLACEHOLDER: &str = "61937";

    /// Returns the variables without which the project is invalid.
    pub fn required_variables(&self) -> impl Iterator<Item = &MissingVariable> {
        self.variables.iter().filter(|variable| variable.required)
    }

    /// Returns whether the project cannot be loaded without further variables or files.
    #[must_use]
    pub fn lacks_values(&self) -> bool {
        self.required_variables().next().is_some() || !self.files.is_empty()
    }

    /// Returns whether the commit cannot be deployed as it is.
    #[must_use]
    pub fn prevents_deploy(&self) -> bool {
        self.lacks_values() || !self.grants.is_empty()
    }

    /// Returns one line for each grant, variable and file.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        let grants = self.grants.iter();
        let grants = grants.map(|grant| format!("grant {} ({})", grant.grant, grant.reason));
        let files = self.files.iter().map(|path| format!("file {path} (not in the repository)"));
        grants.chain(self.variables.iter().map(describe_variable)).chain(files).collect()
    }

    /// Returns whether a grant is missing that no deployer can give, which is any but a host name.
    #[must_use]
    pub fn needs_admin(&self) -> bool {
        self.grants.iter().any(|needed| !needed.grant.starts_with("domain="))
    }

    /// Lists the inputs, and the command that gives the source of `stack` all that are required.
    #[must_use]
    pub fn describe(&self, stack: &str) -> String {
        let list = format!("needs:\n  {}", self.lines().join("\n  "));
        if !self.prevents_deploy() {
            return list;
        }

        let grants = self.grants.iter().map(|grant| ("--grant", grant.grant.clone()));
        let variables =
            self.required_variables().map(|variable| ("--var", format!("{}=VALUE", variable.name)));
        let files = self.files.iter().map(|path| ("--secret-file", format!("{path}=FILE")));
        let flags = grants.chain(variables).chain(files);
        let flags: Vec<_> =
            flags.map(|(flag, value)| format!("{flag} {}", shell_word(&value))).collect();

        let user = if self.needs_admin() {
            "An admin"
        } else if self.grants.is_empty() {
            "You"
        } else {
            "A user who holds these grants"
        };
        let command = format!("ctl stack source update {} {}", shell_word(stack), flags.join(" "));
        format!("{list}\n{user} can add them with \"{command}\"")
    }
}

fn describe_variable(variable: &MissingVariable) -> String {
    let MissingVariable { name, hint, required } = variable;
    match (*required, hint.as_str()) {
        (false, _) => format!("variable {name} (optional; defaults to an empty string)"),
        (true, "") => format!("variable {name} (must be set)"),
        (true, hint) => format!("variable {name} (must be set: {hint})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::MissingGrant;

    #[test]
    fn one_command_supplies_everything_that_is_required() {
        let grant = |text: &str| MissingGrant { grant: text.into(), ..MissingGrant::default() };
        let variable = |name: &str, required| MissingVariable {
            name: name.into(),
            hint: String::new(),
            required,
        };
        let missing = GitMissingInputs {
            grants: vec![grant("port=80"), grant("bind=/$(id)")],
            variables: vec![variable("KEY", true), variable("DEBUG", false)],
            files: vec!["db.env".to_owned()],
        };

        let command = "\"ctl stack source update shop --grant port=80 --grant 'bind=/$(id)' --var \
                       KEY=VALUE --secret-file db.env=FILE\"";
        let text = missing.describe("shop");
        assert!(text.ends_with(command) && text.contains("variable DEBUG (optional"), "{text}");
    }
}
