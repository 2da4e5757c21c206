import type { ConvolutionChoices } from '../convolutions.ts';
import type { Engine } from '../engine.ts';
import type { ImageFormat } from '../formats.ts';
import {
  convolutionInput,
  convolutionOutput,
  type Format,
  filterFormats,
  imageFormats,
  permutation,
} from '../formats.ts';
import type { KernelCall } from '../kernel-call.ts';
import type { Handle } from '../tensor.ts';

type Shapes = Parameters<Engine['runBytes']>[1];

/** Formats of the inputs and the output of a kernel. */
interface Formats {
  input: (name: string) => Format;
  output: Format;
}

/**
 * Lets a CPU engine run graphs with GPU layouts, by transposing around each convolution and pooling. Convolutions also
 * allocate their `workspaceBytes`. `algorithms` and `convolver` fake a GPU's {@link ConvolutionChoices}.
 */
export function withGpuLayouts(
  engine: Engine,
  imageFormats: readonly ImageFormat[],
  algorithms: ConvolutionChoices['algorithms'] = () => [],
  convolver = '',
): Engine {
  const changed: Partial<Engine> = {
    convolutions: { imageFormats, algorithms, convolver },
    run(node, inputs) {
      const formats = formatsOf(node);
      if (formats === undefined) return engine.run(node, inputs);
      const workspace = engine.upload(new Float32Array(workspaceElements(node)), [workspaceElements(node)], 'float32');
      const plain: Record<string, Handle> = {};
      for (const [name, handle] of Object.entries(inputs) as [string, Handle][]) {
        plain[name] = transposed(engine, handle, formats.input(name), 'plain') ?? handle;
      }
      const [result] = engine.run(plainNode(node), plain) as [Handle];
      const stored = transposed(engine, result, 'plain', formats.output);
      if (stored !== undefined) engine.free(result);
      for (const [name, handle] of Object.entries(plain)) if (handle !== inputs[name]) engine.free(handle);
      engine.free(workspace);
      return [stored ?? result];
    },
    runBytes(node, shapes) {
      const formats = formatsOf(node);
      if (formats === undefined) return engine.runBytes(node, shapes);
      const format = new Map(Object.entries(node.inputs).map(([name, id]) => [id, formats.input(name)]));
      const logical: Shapes = (id) => {
        const { shape, dtype } = shapes(id);
        return { dtype, shape: permutation(format.get(id) ?? 'plain', 'plain').map((axis) => shape[axis] as number) };
      };
      const plainShapes: Shapes = (id) => (shapes(id).shape.length === 4 ? logical(id) : shapes(id));
      const copies = [...format]
        .filter(([, stored]) => stored !== 'plain')
        .map(([id]) => bytesOf(shapes(id as number)));
      const around = 4 * workspaceElements(node) + copies.reduce((sum, bytes) => sum + bytes, 0);
      const output = node.outputs[0] as number;
      const both = formats.output === 'plain' ? 0 : 2 * bytesOf(shapes(output));
      return around + Math.max(both, engine.runBytes(plainNode(node), plainShapes));
    },
  };
  return Object.assign(Object.create(engine) as Engine, changed);
}

function plainNode(node: KernelCall): KernelCall {
  return { ...node, attrs: { ...node.attrs, dataFormat: 'NHWC' } };
}

function formatsOf(node: KernelCall): Formats | undefined {
  const { kernel, attrs } = node;
  const images = attrs['dataFormat'] as ImageFormat | undefined;
  if (images === undefined) return undefined;
  const image = imageFormats[images];
  if (kernel.startsWith('MaxPool')) return { input: () => image, output: image };
  const filter = attrs['filterFormat'] as Format | undefined;
  if (filter === undefined) return undefined;
  if (filter !== filterFormats[images])
    throw new TypeError(`${kernel}: filter format ${filter} is incompatible with ${images}`);
  const formats = { image, filter, plain: 'plain' } as const;
  return { input: (name) => formats[convolutionInput(name)], output: formats[convolutionOutput(node)] };
}

function workspaceElements({ attrs }: KernelCall): number {
  return ((attrs['workspaceBytes'] as number | undefined) ?? 0) / 4;
}

/** A transposed copy. Undefined if both formats are the same. */
function transposed(engine: Engine, x: Handle, from: Format, to: Format): Handle | undefined {
  if (from === to) return undefined;
  const attrs = { perm: permutation(from, to) };
  const node: KernelCall = {
    kernel: 'Transpose',
    inputs: { x: 0 },
    attrs,
    outputs: [1],
  };
  return engine.run(node, { x })[0];
}

function bytesOf({ shape }: { shape: readonly number[] }): number {
  return shape.reduce((product, size) => product * size, 4);
}
