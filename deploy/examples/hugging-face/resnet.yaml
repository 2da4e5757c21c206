# Fine-tunes ResNet-50 on a folder with one subdirectory per class.
apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: resnet
spec:
  workers:
    replicas: 1
    template:
      spec: { containers: [{ name: worker, resources: { requests: { cpu: "1", memory: 4Gi } } }] }
  training:
    program:
      builtin: image-classification
    parameters:
      model: microsoft/resnet-50
      data: ../stripes/training
      validationData: ../stripes/validation
      learningRate: 0.001
    globalBatchSize: 6
    epochs: 2
  checkpoint:
    volumeClaimName: checkpoints # on a cluster only; see deploy/checkpoint-volume.yaml
