# The image that you built, with its registry and a tag or digest. Required.
image: ""
imagePullSecrets: []

# Node N of the release NAME is reached at NAME-N.DOMAIN, by other companies and by the other nodes. Required.
domain: ""
nodes: 3

# The Secret whose key `passphrase` encrypts a new node's keys. Leave it empty only for key files, in a trial.
passphraseSecret: quorate-passphrase
# The audience of the service account's token, which the key command gets as its credential.
credentialAudience: vault

# Variables for the node and its key command, such as VAULT_ADDR or QUORATE__LIMITS__UPLOADS_MAX.
env:
  QUORATE_LOG_FORMAT: json

storage:
  size: 20Gi
  # Empty for the cluster's default.
  className: ""

# Each node has a service of its own.
service:
  type: LoadBalancer
  annotations: {}

# No two nodes run on machines with the same value of this label. Empty allows that, for a trial.
spreadBy: kubernetes.io/hostname
nodeSelector: {}
tolerations: []
resources:
  requests: { cpu: 500m, memory: 1Gi }

# Further volumes, such as a certificate for browsers or the CA of Vault.
volumes: []
volumeMounts: []
