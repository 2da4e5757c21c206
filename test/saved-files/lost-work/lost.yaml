apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: lost
spec:
  workers:
    replicas: 1
  checkpoint:
    everySteps: 100000
  training:
    program:
      builtin: text-classification
    globalBatchSize: 2
    steps: 100000
    parameters:
      model: ./base
      data: ./labels.jsonl
      validationSplit: 0.2
      lora: { rank: 2 }
