  # Only you may read the keys in this folder, so each node gets a copy that belongs to its user.
  # After a renewal: docker compose run --rm certificates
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
