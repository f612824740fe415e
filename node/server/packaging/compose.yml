# A trial deployment: a home with backups, three custodians, sign-in, the chat app, and Prometheus.
# See docs/operations/install.md.
# One volume has all keys, so store no secrets in it. Everything listens on 127.0.0.1, on ports 7100 to 7120, and the app on 5173.
name: quorate

x-container: &container
  network_mode: host
  cap_drop: [ALL]
  security_opt: [no-new-privileges]

x-quorate: &quorate
  <<: *container
  image: localhost/quorate-trial
  pull_policy: never
  volumes: [deployment:/var/lib/quorate]
  environment: { QUORATE_DEPLOYMENT: /var/lib/quorate/trial }

x-node: &node
  <<: *quorate
  read_only: true
  stop_grace_period: 30s
  depends_on: { init: { condition: service_completed_successfully } }

x-command: &command
  <<: *quorate
  entrypoint: [quorate]
  # Process 1 would ignore SIGTERM and Ctrl-C.
  init: true
  tmpfs: [/tmp]
  healthcheck: { disable: true }

services:
  init:
    <<: *command
    command: deploy init trial --topology /topology.toml --keep-existing
    configs: [topology.toml]

  home: { <<: *node, working_dir: /var/lib/quorate/trial/home/node-1 }
  ch: { <<: *node, working_dir: /var/lib/quorate/trial/ch/node-1 }
  is: { <<: *node, working_dir: /var/lib/quorate/trial/is/node-1 }
  sg: { <<: *node, working_dir: /var/lib/quorate/trial/sg/node-1 }

  # Its trial login believes any name.
  sign-in:
    <<: *command
    command: identity serve --authority trial/id-ee
    read_only: true
    depends_on: { init: { condition: service_completed_successfully } }

  app:
    <<: *container
    image: docker.io/library/node:26.15.1-slim
    command: node /app/scripts/serve.mjs --app /app/dist --deployment /var/lib/quorate/trial
    user: "10001:10001"
    init: true
    read_only: true
    volumes: ["deployment:/var/lib/quorate:ro", "../../../cli/web:/app:ro,z"]
    depends_on: [sign-in]

  backup:
    <<: *command
    command: home backup /var/lib/quorate/backups --follow
    # A home without chats refuses a backup, so this starts later.
    profiles: [backup]
    # It fails until the nodes are ready.
    restart: on-failure
    depends_on: [home]

  # For `docker-compose run --rm quorate COMMAND`.
  quorate:
    <<: *command
    command: status
    profiles: [command]

  prometheus:
    <<: *container
    image: quay.io/prometheus/prometheus:v2.53.5
    command: --config.file=/prometheus.yml --storage.tsdb.path=/prometheus --web.listen-address=127.0.0.1:7100
    configs: [prometheus.yml]
    volumes: [metrics:/prometheus, "../monitoring/alerts.yml:/alerts.yml:ro,z"]

volumes:
  deployment:
  metrics:

configs:
  topology.toml:
    content: |
      home = { name = "home", jurisdiction = "ae", entity = "Trial Home", provider = "p0", network = "as64500", nodes = 1 }
      custodian = [
        { name = "ch", jurisdiction = "ch", entity = "Trial Keys AG", provider = "p1", network = "as64501", nodes = 1 },
        { name = "is", jurisdiction = "is", entity = "Trial Keys ehf", provider = "p2", network = "as64502", nodes = 1 },
        { name = "sg", jurisdiction = "sg", entity = "Trial Keys Pte", provider = "p3", network = "as64503", nodes = 1 },
      ]
      policy.default = { threshold = 2, members = ["ch", "is", "sg"], write_margin = 1 }
      options.base_port = 7101
  prometheus.yml:
    content: |
      global: { scrape_interval: 5s, evaluation_interval: 5s }
      rule_files: [/alerts.yml]
      scrape_configs:
        - job_name: quorate
          static_configs:
            - { targets: ["127.0.0.1:7103"], labels: { company: home } }
            - { targets: ["127.0.0.1:7107"], labels: { company: ch } }
            - { targets: ["127.0.0.1:7112"], labels: { company: is } }
            - { targets: ["127.0.0.1:7117"], labels: { company: sg } }
