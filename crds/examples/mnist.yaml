# Four workers train a small convolutional network on handwritten digits.
apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: mnist
spec:
  workers:
    replicas: 4
  training:
    program:
      builtin: mnist
    globalBatchSize: 256 # 64 per worker
    steps: 280
  checkpoint:
    everySteps: 50
  failurePolicy:
    backoff:
      initialSeconds: 1
