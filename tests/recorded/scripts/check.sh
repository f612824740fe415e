# shellcheck shell=bash
# Checks what write.sh and collect.sh have stored: on the recorded nodes, and again after a restore. It can be repeated.
# Old recordings lack newer features, so guard the checks of those with a test for one of their files.

anna message send "$(<group)" "text new" --key after-the-upgrade
has_texts group kept edited new
says 'text hidden' carol message history "$(<group)" --since 2020-01-01
anna object get "$(<group)" "$(<object)" --out - | cmp - file
anna object get "$(<dialogue)" "$(<encrypted)" --decrypt file.key --out - | cmp - file
says '«edited»' anna search edited
says "$(<bo)" anna --json chat bans "$(<group)"
lacks keep_files anna --json deletion list "$(<group)"
says 'a draft' anna draft list
says Bo anna contact list
says "$(<gone)" anna --json account blocks
says revoked anna device list

has_texts dialogue timed
says 30d anna chat ttl "$(<dialogue)"
says 'text kept' bo message history "$(<channel)"
has_texts bots sunny
says 'text imported' anna message history Imported

if [[ -e listed ]]; then
    says '"keeps_removed":true' anna --json chat show "$(<listed)"
    says '"message":1' anna --json object list "$(<listed)"
    says 'text later' carol message history "$(<listed)"
    lacks 'text earlier' carol message history "$(<listed)"
fi

says 'will be destroyed' carol deletion pending "$(<pending)"
has_texts cancelled special
says 'frozen by its officers' anna message get "$(<frozen)" 0
says "$(<taken-down)" quorate home takedown list
says 'Art. 2' quorate home disclosure list
says "$(<order)" quorate --json order list ch
quorate log verify ch --key auditor.key
