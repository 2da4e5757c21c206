apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: experts
spec:
  workers:
    replicas: 2
  training:
    program:
      builtin: causal-lm
    globalBatchSize: 2
    steps: 6
    parameters:
      model: ./experts
      data: ./chats.jsonl
      validationSplit: 0
      learningRate: 0.01
  checkpoint:
    everySteps: 3
    keep: 3
  memory:
    sharding: Full
