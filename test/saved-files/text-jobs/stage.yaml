apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: stage
spec:
  workers:
    replicas: 1
  training:
    program:
      builtin: causal-lm
    globalBatchSize: 2
    steps: 6
    parameters:
      model: job:chats
      data: ./chats.jsonl
      validationSplit: 0.2
      learningRate: 0.01
      lora: { rank: 2 }
      maxNewTokens: 2
  checkpoint:
    everySteps: 3
    keep: 3
