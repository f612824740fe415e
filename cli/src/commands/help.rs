//! Lists the commands of `quorate --help` in groups. clap has headings only for options.

use clap::Command;

/// The heading above the options that every command takes.
pub(super) const GLOBAL_OPTIONS: &str = "Global options";

/// The commands that one kind of person uses.
pub(super) struct Group {
    pub heading: &'static str,
    /// Whether the command with this name belongs to the group.
    pub contains: fn(&str) -> bool,
}

/// Replaces the list of commands in the help of `root` by one list for each group.
pub(super) fn in_groups(root: Command, groups: &[Group]) -> Command {
    let style = *root.get_styles().get_header();
    let heading = |text: &str| format!("{style}{text}:{style:#}");
    let lists = groups.iter().map(|g| format!("{}\n{}", heading(g.heading), list(&root, g)));
    let lists = lists.collect::<Vec<_>>().join("\n");
    // The lists stay out of the template, which would take braces in them for its own tags.
    let start = "{about-with-newline}\n{usage-heading} {usage}\n\n{before-help}";
    let template = [start, &heading(GLOBAL_OPTIONS), "\n{options}{after-help}"].concat();
    root.before_help(lists.trim_end().to_owned()).help_template(template)
}

/// Has clap format the group's commands, so that they are aligned and wrapped as usual.
fn list(root: &Command, group: &Group) -> String {
    let members = root.get_subcommands().filter(|command| (group.contains)(command.get_name()));
    let list = Command::new("group").disable_help_subcommand(true).subcommands(members.cloned());
    list.help_template("{subcommands}").render_help().ansi().to_string()
}
