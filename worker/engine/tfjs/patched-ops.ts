import * as core from '@tensorflow/tfjs-core';

type Given = core.Tensor | core.TensorLike;

/** With a seed TensorFlow.js would leave out the same elements in every step. The seed of the training decides instead. */
const dropout: typeof core.dropout = (x, rate, noiseShape) => core.dropout(x, rate, noiseShape);

/** TensorFlow.js has no gradient for it. Where b is 0, that is 0 too. */
function divNoNan(a: Given, b: Given): core.Tensor {
  const isZero = core.equal(b, 0);
  const quotient = core.div(a, core.where(isZero, core.onesLike(b), b));
  return core.where<core.Tensor>(isZero, core.zerosLike(quotient), quotient);
}

/** Padded by a number, TensorFlow.js adds that many rows, too. */
const conv1d: typeof core.conv1d = (x, filter, stride, pad, ...others) => {
  if (typeof pad !== 'number') return core.conv1d(x, filter, stride, pad, ...others);
  const given: core.Tensor = x instanceof core.Tensor ? x : core.tensor(x);
  const sides: [number, number][] = [
    [0, 0],
    [pad, pad],
    [0, 0],
  ];
  const padded = core.pad(given, sides.slice(-given.rank)) as Extract<typeof x, core.Tensor>;
  return core.conv1d(padded, filter, stride, 'valid', ...others);
};

/**
 * Numbers from 0 to 1 that are stretched, and rounded down for integers. A graph draws these anew in each step; it cannot tell the limits from one
 * or two numbers, nor from integers.
 */
const randomUniform = ((shape, least = 0, most = 1, dtype = 'float32', seed) => {
  const isTold = dtype === 'float32' && core.util.sizeFromShape(shape) > 2;
  if (isTold || dtype === 'bool' || seed !== undefined) return core.randomUniform(shape, least, most, dtype, seed);
  const stretched = core.add(core.mul(core.randomUniform(shape), most - least), least);
  return core.cast(dtype === 'int32' ? core.floor(stretched) : stretched, dtype);
}) as typeof core.randomUniform;

const randomUniformInt: typeof core.randomUniformInt = (shape, least, most, seed) =>
  seed === undefined ? randomUniform(shape, least, most, 'int32') : core.randomUniformInt(shape, least, most, seed);

/** Ops in place of those of TensorFlow.js that do not do what their documentation says. */
export const patchedOps = {
  conv1d,
  divNoNan: divNoNan as typeof core.divNoNan,
  dropout,
  randomUniform,
  randomUniformInt,
};
