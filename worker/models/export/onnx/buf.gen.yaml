# ONNX's schema is proto2, in which a field that is set to 0 differs from one that is absent.
version: v2
plugins:
  - local: protoc-gen-ts_proto
    out: .
    opt:
      [
        oneof=unions-value,
        useReadonlyTypes=true,
        importSuffix=.ts,
        outputEncodeMethods=encode-only,
        outputJsonMethods=false,
        outputPartialMethods=false,
        forceLong=number,
        enumsAsLiterals=true,
        noDefaultsForOptionals=true,
        disableProto2DefaultValues=true,
        comments=false,
      ]
