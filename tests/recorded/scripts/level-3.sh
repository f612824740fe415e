# shellcheck shell=bash
# Prepares a recording of 0.2.0 for the end of its upgrade. It runs once, after check.sh, and level-4.sh follows.

dora() { quorate --identity dora "$@"; }

# Prints what the upgrade must not change.
contents() {
    local chat reader
    for chat in group dialogue channel bots cancelled held; do
        anna --json message history "$(<$chat)" --since 2020-01-01
        anna --json object list "$(<$chat)"
    done
    for reader in carol dora; do
        $reader --json message history "$(<group)" --since 2020-01-01
        $reader --json object list "$(<group)"
    done
    bo --json message history "$(<channel)"
    # Their levels rise meanwhile.
    anna --json deletion list "$(<group)" | grep -oE '"(id|recorded_ms|kept_by_others|not_covered)":(\[[^]]*\]|[^,]+)'
}

# Until the upgrade is finalized, a new member gets the whole epoch, and admins read replaced texts.
quorate --json login --name dora | keep dora account
anna message send "$(<group)" "before Dora"
anna chat add "$(<group)" "$(<dora)"
says 'before Dora' dora message history "$(<group)"
says 'text former' anna chat removed "$(<group)"
