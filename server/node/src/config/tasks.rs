//! The `tasks` setting.

use super::{ConfigError, Role, Task, Tasks};

/// `role` is `None` on a standalone node.
pub(super) fn resolve(setting: Option<&str>, role: Option<Role>) -> Result<Tasks, ConfigError> {
    let tasks: Tasks = setting.unwrap_or("all").parse().map_err(ConfigError::Invalid)?;
    if setting.is_none_or(|text| text.trim() == "all") {
        return Ok(tasks);
    }
    let Some(role) = role else {
        let why = "tasks requires a cluster: a standalone node has to run every task, so remove the setting";
        return Err(ConfigError::Invalid(why.into()));
    };
    let is_allowed = |task: Task| match role {
        // A cache ignores the settings that it has no use for.
        Role::Node | Role::Cache => true,
        Role::Worker => task.suits_workers(),
        Role::Frontend => false,
    };
    match Task::ALL
        .into_iter()
        .find(|task| tasks.contains(*task) && !is_allowed(*task))
    {
        Some(task) => Err(ConfigError::Invalid(format!(
            "a {role} cannot run the task {task}: remove it from tasks"
        ))),
        None => Ok(tasks),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_that_the_role_cannot_run_is_refused_if_it_is_named() {
        let refused = |text, role| resolve(Some(text), role).unwrap_err().to_string();
        assert!(refused("gc,sweep", Some(Role::Worker)).contains("a worker cannot run the task sweep"));
        assert!(refused("gc", Some(Role::Frontend)).contains("a frontend cannot run the task gc"));
        assert!(refused("gc", None).contains("requires a cluster"));
        for role in [None, Some(Role::Node), Some(Role::Worker), Some(Role::Frontend)] {
            assert_eq!(resolve(Some("all"), role).unwrap(), Tasks::ALL);
        }
        let gc = resolve(Some("gc"), Some(Role::Worker)).unwrap();
        assert_eq!(gc, Tasks::only(&[Task::Gc]));
    }
}
