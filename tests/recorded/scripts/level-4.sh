# shellcheck shell=bash
# Checks the rules of feature level 4 on a recording of 0.2.0. It runs once, when the upgrade is finalized.

emil() { quorate --identity emil "$@"; }

# A migrated deletion still has its proof.
anna deletion show "$(<group)" "$(<deletion)" --proof migrated-proof.json
quorate deletion verify migrated-proof.json

# The admin list is off, also for the texts that it had.
says '"keeps_removed":false' anna --json chat show "$(<group)"
lacks 'text former' anna chat removed "$(<group)"

# A new member gets nothing that was stored before.
quorate --json login --name emil | keep emil account
anna message send "$(<group)" "before Emil"
anna chat add "$(<group)" "$(<emil)"
anna message send "$(<group)" "after Emil"
says 'after Emil' emil message history "$(<group)"
lacks 'before (Dora|Emil)|text (kept|edited|hidden|new)' emil message history "$(<group)"
lacks "$(<object)" emil --json object list "$(<group)"
says epoch_before_membership emil --json message get "$(<group)" 1
says 'before Dora' dora message history "$(<group)"
