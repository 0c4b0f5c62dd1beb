# Runs dengine in containers on this machine:
#
#     docker compose up --wait
#
# Clients on this machine connect to <<urls>>.
# Clients in other containers of this project connect to <<inner>>.
# They need ca.crt and a token: docker compose exec n1 dengine token new NAME --read  #if secure
#  #if etcd
# etcd clients on this machine connect to <<etcd>>.  #if etcd
# They must not switch to the names in the member list, which resolve only in the containers.  #if etcd
# For Patroni, set `use_proxies: true` under `etcd3`.  #if etcd

name: "<<name>>"

x-node: &node
  image: "<<image>>"
  command: [serve, --config-path, /etc/dengine/node.toml, --node-id, hostname]
  environment:                      # for `docker compose exec n1 dengine ...`
    DENGINE_ENDPOINT: <<scheme>>://127.0.0.1:8081
    DENGINE_HEALTH: <<scheme>>://127.0.0.1:10001
    DENGINE_CA: /etc/dengine-tls/ca.crt  #if secure
    DENGINE_TOKEN_FILE: /var/lib/dengine/admin.token  #if secure
  depends_on: {certificates: {condition: service_completed_successfully}}  #if secure
  restart: unless-stopped           # on-failure would not start it after a reboot
  stop_grace_period: 20s            # time to finish requests and transfer leadership
  read_only: true                   # except for the data volume
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits: {nofile: 65536}
  healthcheck:
    test: [CMD, dengine, status, --health, "<<scheme>>://127.0.0.1:10001"]
    interval: 10s

services:
<<services>>

volumes:                            # `docker compose down --volumes` deletes all data
<<volumes>>
