apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: texts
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
      data: [./indices.csv, ./names.jsonl]
      classes: [gale, calm, fog]
      validationSplit: 0.2
      learningRate: 0.01
      lora: { rank: 2 }
  checkpoint:
    everySteps: 3
    keep: 3
