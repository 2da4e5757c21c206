# Checks NCCL between nodes, sharded weights and packed attention. It needs no downloads and no storage.
# See docs/guides/multi-node.md.
apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: cluster-check
spec:
  workers:
    replicas: 2 # nodes
    processesPerWorker: 8 # GPUs per node, at least 2
    resourceName: nvidia.com/gpu
    template:
      spec: { volumes: [{ name: worker-volume, emptyDir: {} }] } # the checkpoint and the model are discarded
  memory:
    sharding: Hybrid # Full would need checkpoint.directory on S3 or a shared volume
  training:
    program: { module: ./cluster-check.ts }
    parameters: { layers: 4, hiddenSize: 2048, sequenceLength: 2048 }
    precision: BFloat16
    globalBatchSize: 64
    steps: 300
  checkpoint:
    everySteps: 300
  failurePolicy:
    maxRestarts: 0 # a restart would hide the failure
