version: v2
modules:
  - path: worker/membership
  - path: worker/rank/tensorboard
  - path: worker/models/export/onnx
