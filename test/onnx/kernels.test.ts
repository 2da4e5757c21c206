import assert from 'node:assert/strict';
import { mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { captureBackend } from '../../worker/engine/capture/capture-backend.ts';
import { mapInputs } from '../../worker/engine/kernel-call.ts';
import { generator } from '../../worker/engine/random.ts';
import { elementsOf } from '../../worker/engine/tensor.ts';
import { cases, type KernelCase, type Operand } from '../../worker/engine/testing/kernel-cases.ts';
import { type Tensor, tf } from '../../worker/engine/tf.ts';
import { additionalCases } from '../../worker/engine/xla/lowering/testing/cases.ts';
import { prune } from '../../worker/graph/prune.ts';
import { Recording } from '../../worker/graph/recording.ts';
import { onnxFiles } from '../../worker/models/export/onnx/encode.ts';
import { translate, translations } from '../../worker/models/export/onnx/translate.ts';
import { differenceOf, runOnnx, writeFiles } from './runtime.ts';

function call({ kernel, inputs, attrs = {} }: KernelCase, tensorOf: (operand: Operand) => Tensor): Tensor[] {
  const tensors = mapInputs({ inputs }, tensorOf);
  const given = (tensors['tensors'] ?? tensors) as never;
  return [tf.engine().runKernel<Tensor | Tensor[]>(kernel, given, structuredClone(attrs) as never)].flat();
}

describe('the kernels in ONNX Runtime @e2e', () => {
  it('give what the CPU backend of TensorFlow.js gives', async () => {
    using folder = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-onnx-'));
    const backend = await captureBackend();
    const sizeOf = ({ inputs }: KernelCase) =>
      Math.max(
        0,
        ...Object.values(inputs)
          .flat()
          .map(({ shape }) => elementsOf(shape)),
      );
    const isTested = (each: KernelCase) =>
      each.kernel in translations && tf.getKernel(each.kernel, 'cpu') && sizeOf(each) < 5000;
    // A trace takes its shapes from the WebAssembly kernels, whose bias is a vector.
    const isTraceable = ({ inputs }: KernelCase) =>
      [inputs['bias'] ?? []].flat().every(({ shape }) => shape.length === 1);
    const tested = [...cases, ...additionalCases].filter(isTested).filter(isTraceable);
    const prepared = await Array.fromAsync(tested.entries(), async ([at, subject]) => {
      const random = generator(at);
      const fed: Tensor[] = [];
      const expected = call(subject, ({ shape, dtype = 'float32', from = -1, to = 1, values }) => {
        const numbers = Array.from(
          { length: elementsOf(shape) },
          (_, index) => values?.[index] ?? from + (to - from) * random(),
        );
        fed.push(tf.tensor(dtype === 'float32' ? numbers : numbers.map(Math.floor), shape, dtype));
        return fed.at(-1)!;
      });
      const recording = new Recording(backend, new Map());
      const inputs = fed.map(({ shape, dtype }) => recording.feed(shape, dtype as 'float32'));
      const remaining = inputs.values();
      const outputs = backend.record(recording, () =>
        call(subject, () => remaining.next().value!).map((each) => recording.valueOf(each)),
      );
      const feeds = inputs.map((each) => ({ part: 'x' as const, name: 'x', value: recording.valueOf(each) }));
      const { values, nodes, constants } = recording;
      const graph = prune({ values, nodes, constants, feeds, outputs, variables: [], randomInputs: [], layerCount: 1 });
      const model = translate({
        graph,
        inputNames: feeds.map((_, index) => `x${index}`),
        outputNames: outputs.map((_, index) => `y${index}`),
      });
      const file = await writeFiles(
        path.join(folder.path, String(at)),
        onnxFiles(model, { name: 'kernel', metadata: {}, tensors: new Map() }),
      );
      const valuesOf = (tensor: Tensor) => ({ shape: tensor.shape, values: tensor.dataSync() });
      return { file, batches: [fed.map(valuesOf)], expected: [expected.map(valuesOf)] };
    });
    const runs = await runOnnx(prepared.map(({ file, batches }) => ({ file, batches })));
    const differences = tested.flatMap(({ kernel, what = '' }, at) => {
      const difference = differenceOf(runs[at]!, prepared[at]!.expected);
      return difference === undefined ? [] : `${kernel} ${what}: ${difference}`;
    });
    assert.deepEqual(differences, []);
    const untested = Object.keys(translations).filter((kernel) => !tested.some((each) => each.kernel === kernel));
    // models.test.ts has these, which TensorFlow.js lacks.
    assert.deepEqual(untested.sort(), ['Gelu', 'GroupedLinear', 'LayerNormalization']);
  });
});
