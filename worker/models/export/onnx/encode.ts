import { BinaryWriter, WireType } from '@bufbuild/protobuf/wire';
import { version } from '@hayate/crds/version.ts';
import { byteChunks } from '../../../checkpoint/state-buffer.ts';
import { elementsOf } from '../../../engine/tensor.ts';
import { transposeMatrix } from '../../../engine/transpose.ts';
import type { ModelFile } from '../../files/layers-format.ts';
import { loadTensor, type ModelTensor, valuesOf } from '../../files/source-tensor.ts';
import { dataTypes } from './builder.ts';
import {
  type AttributeProto,
  AttributeProto_AttributeType,
  GraphProto,
  ModelProto,
  TensorProto,
  TensorProto_DataLocation,
  type ValueInfoProto,
} from './generated/onnx.ts';
import type { Attribute, Initializer, OnnxGraph, OnnxModel, ValueInfo } from './graph.ts';

/** Opset 20 is the first with Gelu, and needs IR version 9. ONNX Runtime runs it since version 1.17. */
const opsetVersion = 20;
const irVersion = 9;

export const modelName = 'model.onnx';
export const dataName = 'model.onnx.data';

/** Protocol buffers cannot parse a message of 2 GiB. */
const maxMessageBytes = 2 ** 31 - 1;

/** A runtime can map a weight into memory if it begins at a multiple of this, on every operating system. */
const alignmentBytes = 64 << 10;

/** The fields that hold the weights: `ModelProto.graph`, `GraphProto.initializer` and `TensorProto.raw_data`. */
const fieldNumbers = { graph: 7, initializer: 5, rawData: 9 };

type Weight = Extract<Initializer, { kind: 'weight' }>;

interface FileOptions {
  name: string;
  metadata: Readonly<Record<string, string>>;
  tensors: ReadonlyMap<string, ModelTensor>;
  /** A larger model gets external data. */
  maxBytes?: number | undefined;
}

/** Encodes a model. Its weights are read only while the files are written, one at a time. */
export function onnxFiles(model: OnnxModel, options: FileOptions): ModelFile[] {
  const { name, metadata, tensors, maxBytes = maxMessageBytes } = options;
  const weights = model.initializers.filter((each) => each.kind === 'weight');
  const constants = model.initializers.filter((each) => each.kind !== 'weight').map(constantProto);
  const header = ModelProto.encode({
    irVersion,
    opsetImport: [{ domain: '', version: opsetVersion }],
    producerName: 'Hayate',
    producerVersion: version,
    metadataProps: Object.entries(metadata).map(([key, value]) => ({ key, value })),
    trainingInfo: [],
    functions: [],
    configuration: [],
  }).finish();
  const modelFile = (listed: readonly TensorProto[], inline: readonly Weight[]) => {
    const graph = GraphProto.encode({ ...graphProto(model.graph, name), initializer: listed }).finish();
    const parts = inline.flatMap((weight) => {
      const fields = [
        TensorProto.encode(tensorProto(weight, 'float32')).finish(),
        fieldStart(fieldNumbers.rawData, bytesOf(weight)),
        weight,
      ];
      return [fieldStart(fieldNumbers.initializer, totalBytesOf(fields)), ...fields];
    });
    return fileOf(
      modelName,
      [header, fieldStart(fieldNumbers.graph, totalBytesOf([graph, ...parts])), graph, ...parts],
      tensors,
    );
  };
  const whole = modelFile(constants, weights);
  if (whole.bytes <= maxBytes) return [whole];

  let offset = 0;
  const parts: Part[] = [];
  const external = weights.map((weight): TensorProto => {
    const place = { location: dataName, offset, length: bytesOf(weight) };
    const paddingBytes = -place.length & (alignmentBytes - 1);
    parts.push(weight, new Uint8Array(paddingBytes));
    offset += place.length + paddingBytes;
    const externalData = Object.entries(place).map(([key, value]) => ({ key, value: String(value) }));
    return { ...tensorProto(weight, 'float32'), externalData, dataLocation: TensorProto_DataLocation.EXTERNAL };
  });
  return [fileOf(dataName, parts, tensors), modelFile([...constants, ...external], [])];
}

type Part = Uint8Array | Weight;

const bytesOf = (part: Part): number => (part instanceof Uint8Array ? part.length : 4 * elementsOf(part.shape));
const totalBytesOf = (parts: readonly Part[]): number => parts.reduce((sum, part) => sum + bytesOf(part), 0);
const fieldStart = (field: number, bytes: number): Uint8Array =>
  new BinaryWriter().tag(field, WireType.LengthDelimited).uint64(bytes).finish();

function fileOf(name: string, parts: readonly Part[], tensors: FileOptions['tensors']): Required<ModelFile> {
  async function* chunks() {
    for (const part of parts) {
      if (part instanceof Uint8Array) yield part;
      else for await (const values of weightValues(part, tensors.get(part.weight)!)) yield* byteChunks(values);
    }
  }
  const bytes = totalBytesOf(parts);
  return { name, content: { maxBytes: bytes, chunks }, bytes };
}

async function* weightValues({ isFilter, shape }: Weight, tensor: ModelTensor): AsyncGenerator<Float32Array> {
  if (!isFilter) return yield* valuesOf(tensor);
  const [outputs, inputs, height, width] = shape as [number, number, number, number];
  const values = await loadTensor(tensor);
  // This reads [window, inputs, outputs], and writes [outputs, inputs, window].
  yield transposeMatrix(values, height * width, new Float32Array(outputs * inputs * height * width), outputs);
}

function tensorProto({ name, shape }: Initializer, dtype: keyof typeof dataTypes): TensorProto {
  const unused = { floatData: [], int32Data: [], stringData: [], int64Data: [], doubleData: [], uint64Data: [] };
  return { name, dims: shape, dataType: dataTypes[dtype], externalData: [], metadataProps: [], ...unused };
}

function constantProto(constant: Exclude<Initializer, Weight>): TensorProto {
  if (constant.kind === 'sizes') return { ...tensorProto(constant, 'int64'), int64Data: constant.values };
  const { buffer, byteOffset, byteLength } = constant.data;
  return { ...tensorProto(constant, constant.dtype), rawData: new Uint8Array(buffer, byteOffset, byteLength) };
}

function graphProto({ nodes, inputs, outputs }: OnnxGraph, name: string): GraphProto {
  const node = nodes.map((each) => ({
    name: each.outputs[0],
    opType: each.op,
    input: each.inputs,
    output: each.outputs,
    attribute: Object.entries(each.attributes).map(([key, value]) => attributeProto(key, value)),
    metadataProps: [],
    deviceConfigurations: [],
  }));
  const unused = {
    initializer: [],
    sparseInitializer: [],
    valueInfo: [],
    quantizationAnnotation: [],
    metadataProps: [],
  };
  return { name, node, input: inputs.map(valueInfoProto), output: outputs.map(valueInfoProto), ...unused };
}

function attributeProto(name: string, value: Attribute): AttributeProto {
  const types = AttributeProto_AttributeType;
  const empty = { name, floats: [], ints: [], strings: [], tensors: [], graphs: [], sparseTensors: [], typeProtos: [] };
  if (typeof value === 'number') return { ...empty, type: types.INT, i: value };
  if (typeof value === 'string') return { ...empty, type: types.STRING, s: Buffer.from(value) };
  if ('float' in value) return { ...empty, type: types.FLOAT, f: value.float };
  if ('nodes' in value) return { ...empty, type: types.GRAPH, g: graphProto(value, name) };
  return { ...empty, type: types.INTS, ints: value };
}

function valueInfoProto({ name, dtype, shape }: ValueInfo): ValueInfoProto {
  const dim = shape?.map((value) =>
    typeof value === 'number'
      ? { value: { $case: 'dimValue', value } as const }
      : { value: { $case: 'dimParam', value } as const },
  );
  const tensorType = { elemType: dataTypes[dtype], shape: dim && { dim } };
  return { name, type: { value: { $case: 'tensorType', value: tensorType } }, metadataProps: [] };
}
