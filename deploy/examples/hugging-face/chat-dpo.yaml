# The second stage after chat.yaml: teaches its radio operator to prefer short answers.
apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: chat-dpo
spec:
  dependsOn: [{ name: chat }] # waits until that job has succeeded
  workers:
    replicas: 2
    template:
      spec: { containers: [{ name: worker, resources: { requests: { cpu: "1", memory: 5Gi } } }] }
  training:
    program: { builtin: dpo }
    parameters:
      model: job:chat # also the reference
      data: ./preferences.jsonl
      lora: {} # continues the adapter of that job
      learningRate: 0.0001
    globalBatchSize: 2
    epochs: 1
  checkpoint: { volumeClaimName: checkpoints } # on a cluster only; that of the first stage
