# One carrier. See docs/start/install.md, "In a container".
name: ledgerd

services:
  carrier:
    build:
      context: .
      dockerfile: Containerfile
    environment:
      LEDGERD_NAME: ${LEDGERD_NAME:?set it to your carrier's name, such as alpha}
      # Ports 8080 and 8090 are published on loopback only. Before you change that, set up TLS and remove this.
      LEDGERD_API_ALLOW_PLAINTEXT: "true"
      # Passed on only if they are set, in the environment or in .env.
      LEDGERD_ENDPOINT:
      LEDGERD_ALLOWED_HOSTS:
      LEDGERD_LOG_LEVEL:
      LEDGER_AGENT_REGION:
    ports:
      - "9090:9090" # partners, with TLS
      - "127.0.0.1:8080:8080" # web page and API, without TLS
      - "127.0.0.1:8090:8090" # CDRs from your platform, without TLS
    volumes:
      - data:/var/lib/ledgerd
    tmpfs:
      - /tmp
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    init: true
    restart: unless-stopped
    stop_grace_period: 60s
    ulimits:
      nofile: 65536
      core: 0

volumes:
  data:
