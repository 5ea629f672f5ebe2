# SPDX-License-Identifier: GPL-3.0-or-later
# A clustered Samba server on three machines of a Kubernetes cluster. sambacc configures it and starts the daemons.
# docs/how-to/containers.md explains the choices. Before `kubectl apply -f nas.yaml`
#   - build the image (Containerfile), and write its name in place of IMAGE
#   - write names of storage classes: in place of SHARED one with ReadWriteMany volumes and fcntl locks between pods,
#     such as CephFS; in place of LOCAL one with volumes on the machines' own disks
#   - write your public addresses, which clients use, and their interface
#   - change the password
#   - make the key that protects the links between the nodes:
#         (umask 077; printf '%08x %s\n' "$(date +%s)" "$(openssl rand -hex 32)" >cluster.key)
#         kubectl create secret generic nas-key --from-file=cluster.key
apiVersion: v1
kind: Secret
metadata: {name: nas-config}
stringData:
  config.json: |
    {
      "samba-container-config": "v0",
      "configs": {
        "nas": {"instance_name": "NAS", "instance_features": ["ctdb"], "globals": ["all"], "shares": ["docs"]}
      },
      "globals": {"all": {"options": {"load printers": "no", "disable spoolss": "yes"}}},
      "shares": {"docs": {"options": {"path": "/shares/docs", "read only": "no"}}},
      "users": {"all_entries": [{"name": "clerk", "password": "secret"}]},
      "ctdb": {
        "public_addresses": [
          {"address": "192.0.2.11/24", "interfaces": ["eth0"]},
          {"address": "192.0.2.12/24", "interfaces": ["eth0"]},
          {"address": "192.0.2.13/24", "interfaces": ["eth0"]}
        ]
      }
    }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: nas-shares}
spec:
  accessModes: [ReadWriteMany]
  storageClassName: SHARED
  resources: {requests: {storage: 100Gi}}
---
# The list of nodes, and the cluster lock.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: nas-cluster}
spec:
  accessModes: [ReadWriteMany]
  storageClassName: SHARED
  resources: {requests: {storage: 1Gi}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: nas}
spec:
  serviceName: nas
  replicas: 3
  selector: {matchLabels: {app: nas}}
  volumeClaimTemplates:
    - metadata: {name: node}
      spec:
        accessModes: [ReadWriteOnce]
        storageClassName: LOCAL
        resources: {requests: {storage: 5Gi}}
  template:
    metadata: {labels: {app: nas}}
    spec:
      hostNetwork: true
      # smbd and the daemon have to see each other's processes.
      shareProcessNamespace: true
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {labelSelector: {matchLabels: {app: nas}}, topologyKey: kubernetes.io/hostname}
      initContainers:
        # The first node makes Samba's databases. Later ones get them from the cluster.
        - &samba
          name: init
          image: IMAGE
          args: [--skip-if-file=/var/lib/ctdb/shared/nodes, init]
          env:
            - {name: SAMBACC_CONFIG, value: /etc/sambacc/config.json}
            - {name: SAMBA_CONTAINER_ID, value: nas}
            - {name: NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: ADDRESS, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
          volumeMounts:
            - {name: config, mountPath: /etc/sambacc}
            - {name: key, mountPath: /etc/ctdbpy}
            - {name: shares, mountPath: /shares}
            - {name: cluster, mountPath: /var/lib/ctdb/shared}
            - {name: node, mountPath: /var/lib/ctdb/persistent, subPath: persistent}
            - {name: node, mountPath: /var/lib/ctdb/volatile, subPath: volatile}
            - {name: node, mountPath: /var/lib/ctdb/state, subPath: state}
            - {name: samba, mountPath: /var/lib/samba}
            - {name: etc, mountPath: /etc/ctdb}
            - {name: run, mountPath: /run/ctdb}
        - <<: *samba
          name: share-paths
          args: [ensure-share-paths]
        - <<: *samba
          name: migrate
          args: [ctdb-migrate, --dest-dir=/var/lib/ctdb/persistent]
        - <<: *samba
          name: set-node
          args: [ctdb-set-node, --hostname=$(NAME), --take-node-number-from-hostname=after-last-dash, --ip=$(ADDRESS)]
        # Waits until another node has added this one.
        - <<: *samba
          name: must-have-node
          args: [ctdb-must-have-node, --hostname=$(NAME), --take-node-number-from-hostname=after-last-dash]
      containers:
        - <<: *samba
          name: ctdb
          args: [run, ctdbd, --setup=smb_ctdb, --setup=ctdb_config, --setup=ctdb_etc, --setup=ctdb_nodes]
          securityContext: {capabilities: {add: [NET_ADMIN, NET_RAW, SYS_NICE, IPC_LOCK]}}
          # Kubernetes starts the next pod when this one is ready. After a power failure one node alone is never healthy:
          # it has no majority. So a daemon that answers is enough.
          readinessProbe: {exec: {command: [ctdb, ping]}, periodSeconds: 2}
        - <<: *samba
          name: manage-nodes
          args: [ctdb-manage-nodes, --hostname=$(NAME), --take-node-number-from-hostname=after-last-dash]
        - <<: *samba
          name: smbd
          args: [run, smbd, --wait-for=ctdb, --setup=users, --setup=smb_ctdb]
      volumes:
        - {name: config, secret: {secretName: nas-config}}
        - {name: key, secret: {secretName: nas-key, defaultMode: 0400}}
        - {name: shares, persistentVolumeClaim: {claimName: nas-shares}}
        - {name: cluster, persistentVolumeClaim: {claimName: nas-cluster}}
        - {name: samba, emptyDir: {}}
        - {name: etc, emptyDir: {}}
        - {name: run, emptyDir: {medium: Memory}}
