# Fine-tunes all weights of Qwen3-8B on chats, on four nodes with eight GPUs each.
apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: chat-8b
  labels: { kueue.x-k8s.io/queue-name: training }
spec:
  workers:
    replicas: 4
    processesPerWorker: 8
    resourceName: nvidia.com/gpu
    template:
      spec:
        terminationGracePeriodSeconds: 120 # for a last checkpoint
        containers:
          - name: worker
            resources: { requests: { cpu: 32, memory: 80Gi, ephemeral-storage: 20Gi } }
            envFrom: [{ secretRef: { name: s3 } }]
  training:
    program: { builtin: causal-lm }
    parameters:
      model: Qwen/Qwen3-8B
      data: hf://datasets/trl-lib/Capybara/data/train-*.parquet
      sequenceLength: 4096
    precision: BFloat16
    globalBatchSize: 64
    epochs: 2
  communication: { quantization: Int4 } # lossy, for Ethernet; omit it at 400 Gbit/s or faster
  checkpoint:
    directory: s3://my-bucket/training
