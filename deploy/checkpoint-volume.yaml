# The volume on which the examples keep their checkpoints and models. It uses the cluster's default StorageClass.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: checkpoints
spec:
  accessModes: [ReadWriteOnce] # concurrent jobs on different nodes need ReadWriteMany
  resources:
    requests:
      storage: 20Gi
