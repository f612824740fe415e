# shellcheck shell=bash
# Uses each feature that stores something. Add new features here, and their checks to check.sh.

# Accounts and devices
for name in anna bo carol gone weather; do quorate --json login --name $name | keep $name account; done
anna device add --to phone | grep -oE '[0-9a-f]{64}' | sed -n 1p >phone-id
anna device revoke "$(<phone-id)"
anna contact add "$(<bo)" Bo
anna account block "$(<gone)"
anna account inactivity 18
quorate --identity gone account close --without-code --yes

# A group, with edits, deletions and files
anna --json chat create recorded | keep group id
anna --json chat invite "$(<group)" --uses 3 | keep link link
bo chat join "$(<link)"
anna chat add "$(<group)" "$(<carol)" --admin
for text in kept former deleted hidden; do anna message send "$(<group)" "text $text"; done
anna message edit "$(<group)" 2 "text edited" --now
anna --json message delete "$(<group)" 3 --now --wait unreadable | keep deletion id
anna message delete "$(<group)" 4 --for-me
seq 500 >file
anna --json object put "$(<group)" file | keep object id
anna chat remove "$(<group)" "$(<bo)"
anna chat ban "$(<group)" "$(<bo)"
anna inbox read "$(<group)"
anna draft save "$(<group)" "a draft"

# A dialogue with timers
anna --json chat create us --with "$(<bo)" | keep dialogue id
anna chat ttl "$(<dialogue)" 30d
bo message send "$(<dialogue)" "text timed"
anna object put "$(<dialogue)" file --seen-ttl 10s
anna --json object put "$(<dialogue)" file --encrypt file.key | keep encrypted id

# A public channel with a subscriber and a bot
anna --json chat create news --kind channel --public | keep channel id
anna chat allow-subscribers "$(<channel)"
bo chat subscribe "$(<channel)"
anna message forward "$(<group)" 1 "$(<channel)"
anna --json chat create bots | keep bots id
anna bot add "$(<bots)" "$(<weather)"
quorate home service-credential issue --name weather --account "$(<weather)" --out bot.json
quorate bot answer "$(<bots)" "text sunny" --service bot.json

# A group with an admin list, a file in a message, and a member who came later
anna --json chat create listed | keep listed id
anna chat keep-removed "$(<listed)" on
anna message send "$(<listed)" "text earlier" --file file
anna chat add "$(<listed)" "$(<carol)"
anna message send "$(<listed)" "text later"

# An imported chat
echo '{"name":"Imported","type":"private_group","id":7,"messages":[{"id":1,"type":"message","date":"2020-01-01T00:00:00",
  "date_unixtime":"1577836800","from":"Di","from_id":"user1","text":"text imported","text_entities":[]}]}' >result.json
anna import telegram result.json

quorate custodian refresh --yes
anna account export export

# Chats in special states
for name in pending cancelled held frozen ended; do
    anna --json chat create $name | keep $name id
    anna chat add "$(<$name)" "$(<carol)" --admin
    carol message send "$(<$name)" "text special"
done
anna chat clear "$(<pending)" --yes
anna chat clear "$(<cancelled)" --yes
carol deletion cancel "$(<cancelled)"
anna chat remove "$(<ended)" "$(<carol)"
anna chat delete "$(<ended)" --yes
for name in ch is; do quorate custodian hold $name --chat "$(<held)" --reason recorded; done
anna --json chat create taken-down --public | keep taken-down id
quorate home takedown add "$(<taken-down)" --reason recorded

# Officers
quorate audit init-key --out auditor.key --json | keep auditor public
for name in ch is sg; do
    quorate officer propose $name --key d/officers/$name/anna.key --also d/officers/$name/bo.key --reason recorded \
        admit-auditor "Auditor=$(<auditor)"
done
quorate order recipient-key --out court.key
quorate officer init-key --out clerk.key
mkdir served && echo "a ruling" >served/ruling
quorate --json order open ch is --key clerk.key --issuer Court --legal-basis "Art. 1" --document served/ruling --reason served \
    --chat "$(<group)" --chat "$(<held)" --from 2020-01-01 --to "$(date +%s%3N)" --recipient court.key.pub --out order.json | keep order order
for name in ch is; do
    for officer in anna bo; do quorate order approve $name "$(<order)" --key d/officers/$name/$officer.key --reason lawful --yes; done
done
quorate home disclosure enter --legal-basis "Art. 2" --document served/ruling --category times --accounts 1 --records 2 --date "$(date -u +%F)"
