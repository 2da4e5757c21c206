# Trains a LoRA adapter for the attention of gpt-oss-20b on chats with reasoning, on one node with eight GPUs.
# The experts stay frozen, so a merged export keeps them in MXFP4.
apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: gpt-oss-20b
  labels: { kueue.x-k8s.io/queue-name: training }
spec:
  workers:
    replicas: 1
    processesPerWorker: 8
    resourceName: nvidia.com/gpu
    template:
      spec:
        terminationGracePeriodSeconds: 120 # for a last checkpoint
        containers:
          - name: worker
            resources: { requests: { cpu: 32, memory: 57Gi, ephemeral-storage: 16Gi } }
            envFrom: [{ secretRef: { name: s3 } }]
  training:
    program: { builtin: causal-lm }
    parameters:
      model: openai/gpt-oss-20b
      data: hf://datasets/HuggingFaceH4/Multilingual-Thinking/data/train-*.parquet
      sequenceLength: 4096
      packing: true # fills each sample, although this small dataset then gives few steps
      lora: { rank: 16, targetModules: [q_proj, k_proj, v_proj, o_proj] }
    precision: BFloat16
    globalBatchSize: 32
    epochs: 2
  checkpoint:
    directory: s3://my-bucket/training
