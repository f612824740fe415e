# The node's image with a key command for Vault. See docs/operations/install.md.
FROM localhost/quorate
COPY --chmod=755 busybox /bin/sh
COPY --chmod=755 vault /usr/local/bin/vault
COPY --chmod=755 key-command /etc/quorate/key-command
