# digits-5-to-9.yaml waits for this job, and then starts from its convolution weights.
apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: digits-0-to-4
spec:
  workers:
    replicas: 2
    template:
      spec: { containers: [{ name: worker, resources: { requests: { cpu: 250m, memory: 1280Mi } } }] }
  training:
    program:
      module: ./fine-tuning.ts
    parameters:
      first: 0
    globalBatchSize: 64
    steps: 200
  checkpoint:
    volumeClaimName: checkpoints # on a cluster only; see deploy/checkpoint-volume.yaml
