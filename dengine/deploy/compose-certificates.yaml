  # The keys in this directory are readable only by you, so each node gets a copy owned by its user.
  # After renewing certificates, run: docker compose run --rm certificates
  certificates:
    image: "<<image>>"
    user: "0"
    network_mode: none
    read_only: true
    cap_drop: [ALL]
    cap_add: [CHOWN, DAC_OVERRIDE, FOWNER]
    healthcheck: {disable: true}
    entrypoint: [sh, -ec]
    command:
      - |
<<copies>>
    volumes:
      - ./ca.crt:/from/ca.crt:ro
<<mounts>>
