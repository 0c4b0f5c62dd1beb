#!/bin/bash
# Runs in the guest, as root: starts a Kubernetes cluster of one machine, as plain processes.
set -euo pipefail
umask 022
mkdir -p /etc/kubernetes /etc/cni/net.d
cd /etc/kubernetes
host=10.244.0.1
start() { systemd-run --quiet --same-dir --unit "k8s-$1" "$@"; }

modprobe br_netfilter
ip link add cni0 address 02:00:00:00:00:01 up type bridge
ip address add $host/24 dev cni0
ip route add 10.96.0.0/24 dev cni0
cat > /etc/cni/net.d/pods.conf <<END
{"cniVersion": "1.0.0", "name": "pods", "type": "bridge", "isDefaultGateway": true,
 "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}
END

cat > /etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/pause:1"
cni.bin_dir = "/usr/lib/cni"
END
systemctl restart containerd
ctr --namespace k8s.io images import /srv/images/dengine.tar
ctr --namespace k8s.io images import /srv/images/pause.tar

openssl ecparam -genkey -name prime256v1 -noout -out key
openssl req -x509 -key key -subj /CN=guest -addext "subjectAltName=IP:$host" -out certificate
echo 'secret,admin,admin,system:masters' > tokens
cat > config <<END
apiVersion: v1
kind: Config
clusters: [{name: guest, cluster: {server: "https://$host:6443", certificate-authority: $PWD/certificate}}]
users: [{name: admin, user: {token: secret}}]
contexts: [{name: guest, context: {cluster: guest, user: admin}}]
current-context: guest
END
cat > kubelet <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
tlsCertFile: certificate
tlsPrivateKeyFile: key
clusterDNS: [$host]
clusterDomain: cluster.local
END
# These times are those of kubeadm.
cat > Corefile <<END
cluster.local {
    kubernetes {
        kubeconfig config guest
        ttl 30
    }
    cache 30
}
END
export KUBECONFIG=$PWD/config
start etcd --data-dir etcd
start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $host \
    --tls-cert-file certificate --tls-private-key-file key --token-auth-file tokens \
    --service-account-key-file key --service-account-signing-key-file key \
    --service-account-issuer guest --service-cluster-ip-range 10.96.0.0/24
curl --silent --fail --retry 60 --retry-delay 2 --retry-all-errors --cacert certificate \
    --oauth2-bearer secret https://$host:6443/readyz
start kube-controller-manager --kubeconfig config --leader-elect=false --secure-port 0
start kube-scheduler --kubeconfig config --leader-elect=false --secure-port 0
start kubelet --kubeconfig config --config kubelet --node-ip $host
start kube-proxy --kubeconfig config --conntrack-max-per-core 0
start coredns

# Each claim takes a new, empty volume.
for number in {1..20}; do
    mkdir -p "/srv/volumes/$number"
    cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec:
  capacity: {storage: 10Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /srv/volumes/$number}
  nodeAffinity:
    required: {nodeSelectorTerms: [matchExpressions: [{key: kubernetes.io/os, operator: Exists}]]}
END
done | kubectl create --validate=false --filename -
