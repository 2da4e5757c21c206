apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: sources
spec:
  workers:
    replicas: 1
  training:
    program:
      builtin: text-classification
    globalBatchSize: 2
    steps: 6
    parameters:
      model: ./base
      data: ./labels.jsonl
      validationData: [./near.jsonl, ./far.csv]
      learningRate: 0.01
      lora: { rank: 2 }
  checkpoint:
    everySteps: 3
    keep: 3
