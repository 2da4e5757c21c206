apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: lossy
spec:
  workers:
    replicas: 1
  training:
    program:
      builtin: text-classification
    globalBatchSize: 2
    steps: 2
    parameters:
      model: ./base
      data: ./labels.jsonl
      lora: { rank: 2 }
