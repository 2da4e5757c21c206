import { util } from '@tensorflow/tfjs-core';
import type { DType } from '../../tensor.ts';
import { bool, int, type } from '../attributes.ts';
import { input, type Kernel } from '../kernel.ts';

const gather: Kernel = (ops, inputs, attrs) => {
  const [x, indices] = [input(inputs, 'x'), input(inputs, 'indices')];
  const [axis] = util.parseAxisParam(attrs['axis'] as number, [...x.shape]) as [number];
  const batchDims = (attrs['batchDims'] as number | undefined) ?? 0;
  const shape = [...x.shape.slice(0, axis), ...indices.shape.slice(batchDims), ...x.shape.slice(axis + 1)];
  const out = { shape, dtype: x.dtype };
  return ops.one('GatherV2', [x, indices, ops.constant(axis, 'int32')], out, { batch_dims: int(batchDims) });
};

const segmentSum: Kernel = (ops, inputs, attrs) => {
  const [x, ids] = [input(inputs, 'x'), input(inputs, 'segmentIds')];
  const segments = attrs['numSegments'] as number;
  const shape = [segments, ...x.shape.slice(ids.shape.length)];
  return ops.one('UnsortedSegmentSum', [x, ids, ops.constant(segments, 'int32')], { shape, dtype: x.dtype });
};

const oneHot: Kernel = (ops, inputs, attrs) => {
  const indices = input(inputs, 'indices');
  const depth = attrs['depth'] as number;
  const dtype = (attrs['dtype'] as DType | undefined) ?? 'float32';
  const values = [attrs['onValue'], attrs['offValue']].map((value) => ops.constant(value as number, dtype));
  const out = { shape: [...indices.shape, depth], dtype };
  return ops.one('OneHot', [indices, ops.constant(depth, 'int32'), ...values], out);
};

const cumulative =
  (op: string): Kernel =>
  (ops, inputs, attrs) => {
    const x = input(inputs, 'x');
    const [axis] = util.parseAxisParam(attrs['axis'] as number, [...x.shape]) as [number];
    const attributes = { exclusive: bool(attrs['exclusive']), reverse: bool(attrs['reverse']) };
    return ops.one(op, [x, ops.constant(axis, 'int32')], x, attributes);
  };

const topK: Kernel = (ops, inputs, attrs) => {
  const x = input(inputs, 'x');
  const k = attrs['k'] as number;
  const shape = [...x.shape.slice(0, -1), k];
  const outs = [
    { shape, dtype: x.dtype },
    { shape, dtype: 'int32' as const },
  ];
  const attributes = { sorted: bool(attrs['sorted']), index_type: type('int32') };
  return ops.run('TopKV2', [x, ops.constant(k, 'int32')], outs, attributes, []);
};

const range: Kernel = (ops, _inputs, attrs) => {
  const [start, stop, step] = [attrs['start'], attrs['stop'], attrs['step']] as [number, number, number];
  const dtype = (attrs['dtype'] as DType | undefined) ?? 'float32';
  const length = Math.max(0, Math.ceil((stop - start) / step));
  const at = (_: unknown, index: number) => start + index * step;
  const data = dtype === 'int32' ? Int32Array.from({ length }, at) : Float32Array.from({ length }, at);
  return ops.upload(data, { shape: [length], dtype });
};

const linSpace: Kernel = (ops, _inputs, attrs) => {
  const [start, stop, length] = [attrs['start'], attrs['stop'], attrs['num']] as [number, number, number];
  const step = length > 1 ? (stop - start) / (length - 1) : 0;
  const data = Float32Array.from({ length }, (_, index) => start + index * step);
  return ops.upload(data, { shape: [length], dtype: 'float32' });
};

const diagonal: Kernel = (ops, inputs) => {
  const x = input(inputs, 'x');
  return ops.one('Diag', [x], { shape: [...x.shape, ...x.shape], dtype: x.dtype });
};

/** Indexing and scan kernels. */
export const gathers: ReadonlyMap<string, Kernel> = new Map([
  ['Cumprod', cumulative('Cumprod')],
  ['Cumsum', cumulative('Cumsum')],
  ['Diag', diagonal],
  ['GatherV2', gather],
  ['LinSpace', linSpace],
  ['OneHot', oneHot],
  ['Range', range],
  ['TopK', topK],
  ['UnsortedSegmentSum', segmentSum],
]);
