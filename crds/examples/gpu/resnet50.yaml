# Two workers, one GPU each, train ResNet-50 on synthetic images.
#
# A worker of this job computes on a GPU or ends with what is missing: `npx hayate native gpu` installs the engine for GPUs,
# `npx hayate native doctor` says what there is, and on one machine `hayate run` starts nothing where there are fewer GPUs
# than workers, unless HAYATE_SHARE_GPU=1 lets them share one, which is slow. To try the manifest where there is no GPU, leave resourceName empty
# (resourceName: ''), take precision Float32, and smaller images:
#   parameters: { imageSize: 32, classes: 10 }
apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: resnet50
spec:
  workers:
    replicas: 2
    resourceName: nvidia.com/gpu # one for each worker
  training:
    program:
      builtin: resnet50
    globalBatchSize: 128
    steps: 100
    precision: TF32 # factors of products rounded to 10 bits of mantissa; Float32 is exact and slower
  checkpoint:
    everySteps: 50
