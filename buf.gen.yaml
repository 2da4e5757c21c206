# deploy/tools/codegen/main.ts runs this for every folder of worker/ that holds a .proto file, and has no
# template of its own.
version: v2
plugins:
  - local: protoc-gen-ts_proto
    out: .
    opt:
      [
        outputServices=grpc-js,
        oneof=unions-value,
        useReadonlyTypes=true,
        esModuleInterop=true,
        importSuffix=.ts,
        outputJsonMethods=false,
        outputPartialMethods=false,
        forceLong=number,
      ]
