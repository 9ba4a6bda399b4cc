# A static pod for /etc/kubernetes/manifests, identical on both hosts: see docs/kubernetes.md.
apiVersion: v1
kind: Pod
metadata:
  name: ostrakon-etcd
  namespace: kube-system
  labels: {component: ostrakon-etcd, tier: control-plane}
spec:
  hostNetwork: true
  # A Service named etcd would otherwise add ETCD_ variables.
  enableServiceLinks: false
  priorityClassName: system-node-critical
  priority: 2000001000
  # A stopping leader first finishes a resync, and waits for its clients.
  terminationGracePeriodSeconds: 90
  containers:
    - name: ostrakon
      image: localhost/ostrakon:latest
      imagePullPolicy: IfNotPresent
      args:
        - etcd
        - /etc/ostrakon/etcd.toml
        - --listen-metrics-urls=http://127.0.0.1:2381
        - --watch-progress-notify-interval=5s
      resources:
        requests: {cpu: 100m, memory: 256Mi}
      securityContext:
        # Only a privileged container can open a block device from a hostPath.
        privileged: true
        readOnlyRootFilesystem: true
      # /livez does not depend on a leader, so a failover restarts nothing.
      startupProbe:
        httpGet: {host: 127.0.0.1, port: 2381, path: /livez}
        failureThreshold: 24
        timeoutSeconds: 10
      livenessProbe:
        httpGet: {host: 127.0.0.1, port: 2381, path: /livez}
        failureThreshold: 8
        timeoutSeconds: 10
      readinessProbe:
        httpGet: {host: 127.0.0.1, port: 2381, path: /readyz}
        timeoutSeconds: 10
      volumeMounts:
        - {name: config, mountPath: /etc/ostrakon, readOnly: true}
        - {name: certificates, mountPath: /etc/kubernetes/pki/etcd, readOnly: true}
        - {name: machine-id, mountPath: /etc/machine-id, readOnly: true}
        - {name: devices, mountPath: /dev}
        - {name: locks, mountPath: /run/ostrakon}
        - {name: state, mountPath: /var/lib/ostrakon, mountPropagation: HostToContainer}
        - {name: mount-records, mountPath: /var/lib/ostrakon-mounts}
        # The parent of an NFS witness's mount point, so that the pod starts while the share is down.
        - {name: shares, mountPath: /mnt, mountPropagation: HostToContainer}
        - {name: snapshot-spool, mountPath: /tmp}
  volumes:
    - {name: config, hostPath: {path: /etc/ostrakon, type: Directory}}
    - {name: certificates, hostPath: {path: /etc/kubernetes/pki/etcd, type: DirectoryOrCreate}}
    - {name: machine-id, hostPath: {path: /etc/machine-id, type: File}}
    - {name: devices, hostPath: {path: /dev, type: Directory}}
    - {name: locks, hostPath: {path: /run/ostrakon, type: DirectoryOrCreate}}
    - {name: state, hostPath: {path: /var/lib/ostrakon, type: DirectoryOrCreate}}
    - {name: mount-records, hostPath: {path: /var/lib/ostrakon-mounts, type: DirectoryOrCreate}}
    - {name: shares, hostPath: {path: /mnt, type: DirectoryOrCreate}}
    - {name: snapshot-spool, emptyDir: {}}
