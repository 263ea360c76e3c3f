//! Replaces tables in several transactions, so that every packet passes the old rules, the new rules or both.
//!
//! A transaction is atomic for each base chain, but not for a packet: one that is in flight can miss the new table, and
//! then reach the old one when that is empty already. It would pass a filter, or leave its whole flow without NAT. The
//! two versions therefore overlap: the old table is deleted later, when those packets have left. Until then a packet
//! must pass the filters of both, and the first version that translates it decides. Tables cannot be renamed, so this
//! is done twice: to a staging table, and back.
//!
//! A table without base chains sees no packets, so it can be filled in any number of transactions. That matters in a
//! user namespace, where a transaction cannot exceed a send buffer that `net.core.wmem_max` limits.

use super::script::{Action, Script, TableId};

/// The name of the table that stands in for another while that is replaced.
#[must_use]
pub fn staging_name(table: &str) -> String {
    format!("{table}-staging")
}

/// One move of a replacement.
#[derive(Debug, Default)]
pub struct Stage {
    /// Creates the new tables without base chains. May be split.
    pub fill: Script,
    /// Adds the base chains. Must be one transaction.
    pub switch: Script,
    /// Deletes the old tables. Must wait for the packets that were in flight during the switch.
    pub sweep: Script,
}

impl Script {
    /// The tables that it deletes, if it changes no others. It then does not depend on the kernel's state.
    #[must_use]
    pub fn replaced_tables(&self) -> Option<Vec<&TableId>> {
        let mut tables = Vec::new();
        for command in &self.commands {
            match command.action {
                _ if tables.contains(&&command.table) => {}
                Action::DeleteTable => tables.push(&command.table),
                Action::AddTable(_) => {}
                _ => return None,
            }
        }
        self.commands.iter().all(|command| tables.contains(&&command.table)).then_some(tables)
    }

    /// Whether it creates chains that see packets.
    #[must_use]
    pub fn has_base_chains(&self) -> bool {
        self.commands.iter().any(|command| matches!(command.action, Action::AddBaseChain(..)))
    }

    /// The move to the staging tables, or back. Empty unless the script [replaces tables](Self::replaced_tables).
    #[must_use]
    pub fn stage(&self, is_to_staging: bool) -> Stage {
        let mut stage = Stage::default();
        for table in self.replaced_tables().unwrap_or_default() {
            let (own, staging) = (table.name.to_string(), staging_name(&table.name));
            let (new, old) = if is_to_staging { (staging, own) } else { (own, staging) };
            let actions: Vec<&Action> =
                self.commands.iter().filter(|one| one.table == *table).map(|one| &one.action).collect();
            let mut fill = stage.fill.table(table.family, new.clone());
            let mut switch = stage.switch.table(table.family, new);
            fill.remove();
            let mut base_chains = Vec::new();
            for &action in actions.rsplit(|action| **action == Action::DeleteTable).next().unwrap_or_default()
            {
                match action {
                    Action::AddBaseChain(chain, _) => {
                        base_chains.push(chain);
                        switch.push(action.clone());
                    }
                    Action::AddRule(chain, _) if base_chains.contains(&chain) => switch.push(action.clone()),
                    _ => fill.push(action.clone()),
                }
            }
            stage.sweep.table(table.family, old).remove();
        }
        stage
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Family;
    use crate::{BaseChain, HookPoint, Statement};
    use expect_test::expect;

    #[test]
    fn staging_adds_base_chains_last_and_then_deletes_the_old_table() {
        let mut script = Script::default();
        let mut table = script.table(Family::V4, "t");
        table.recreate(None);
        table.chain("c", Vec::new());
        table.base_chain("in", BaseChain::Filter(HookPoint::Input, 0), vec![vec![Statement::jump("c")]]);
        table.rules("c", vec![vec![Statement::DROP]]);
        let Stage { fill, switch, sweep } = script.stage(true);
        expect![[r#"
            add table ip t-staging
            delete table ip t-staging
            add table ip t-staging
            add chain ip t-staging c
            add rule ip t-staging c drop

            add chain ip t-staging in { type filter hook input priority 0 ; }
            add rule ip t-staging in jump c

            add table ip t
            delete table ip t
        "#]]
        .assert_eq(&format!("{fill}\n{switch}\n{sweep}"));
        script.table(Family::V6, "t").chain("c", Vec::new());
        assert_eq!(script.replaced_tables(), None);
    }
}
