//! The program's own help, with its commands in groups, for which `clap` has no setting.

use clap::Command;

/// All other commands are for operators.
const FOR_USERS: [&str; 13] = [
    "dev",
    "list",
    "create",
    "update",
    "show",
    "append",
    "read",
    "trim",
    "close",
    "delete",
    "work",
    "seek",
    "completions",
];

pub fn grouped(program: Command) -> Command {
    let (header, literal) = (
        *program.get_styles().get_header(),
        *program.get_styles().get_literal(),
    );
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, is_for_users) in [("users", true), ("operators", false)] {
        template += &format!("\n{header}Commands for {title}:{header:#}\n");
        for command in program.get_subcommands() {
            let (name, about) = (
                command.get_name(),
                command.get_about().cloned().unwrap_or_default(),
            );
            if FOR_USERS.contains(&name) == is_for_users {
                template += &format!("  {literal}{name:<11}{literal:#}  {about}\n");
            }
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}\n\n");
    program.help_template(template + "For the options of a command, run `millrace help read`, for example.")
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_help_lists_commands_by_who_uses_them() {
        for arguments in [&["millrace"][..], &["millrace", "--help"], &["millrace", "help"]] {
            let arguments: Vec<_> = arguments.iter().map(Into::into).collect();
            let help = crate::parse(&arguments).err().unwrap().to_string();
            let (users, operators) = help.split_once("Commands for operators:").expect(&help);
            assert!(
                users.contains("\n  read ") && !users.contains("\n  backup "),
                "{help}"
            );
            assert!(
                operators.contains("\n  backup ") && operators.contains("--version"),
                "{help}"
            );
        }
    }
}
