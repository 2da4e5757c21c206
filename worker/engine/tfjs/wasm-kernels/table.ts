import type { Kernel } from '../kernel.ts';
import { identity, reshape } from './alias.ts';
import { avgPoolGrad } from './avg-pool-grad.ts';
import { cast } from './cast.ts';
import { clip } from './clip.ts';
import { conv2dBackpropFilter } from './conv2d-backprop-filter.ts';
import { conv2dBackpropInput } from './conv2d-backprop-input.ts';
import { convolution } from './conv2d-same.ts';
import { depthwiseBackpropFilter, depthwiseBackpropInput } from './depthwise-grads.ts';
import { gather } from './gather.ts';
import { matmul } from './matmul.ts';
import { maxPoolGrad } from './max-pool-grad.ts';
import { oneHot } from './one-hot.ts';
import { unsortedSegmentSum } from './segment-sum.ts';
import { sum } from './sum.ts';
import { tile } from './tile.ts';

/** Kernels that are missing, wrong or very slow in TensorFlow.js's WASM backend. */
export const wasmKernels: ReadonlyMap<string, Kernel> = new Map([
  ['AvgPoolGrad', avgPoolGrad],
  ['BatchMatMul', matmul('BatchMatMul')],
  ['Cast', cast],
  ['ClipByValue', clip],
  ['Conv2D', convolution('Conv2D', false)],
  ['Conv2DBackpropFilter', conv2dBackpropFilter],
  ['Conv2DBackpropInput', conv2dBackpropInput],
  ['DepthwiseConv2dNative', convolution('DepthwiseConv2dNative', true)],
  ['DepthwiseConv2dNativeBackpropFilter', depthwiseBackpropFilter],
  ['DepthwiseConv2dNativeBackpropInput', depthwiseBackpropInput],
  ['FusedConv2D', convolution('FusedConv2D', false)],
  ['FusedDepthwiseConv2D', convolution('FusedDepthwiseConv2D', true)],
  ['GatherV2', gather],
  ['Identity', identity],
  ['MaxPoolGrad', maxPoolGrad],
  ['OneHot', oneHot],
  ['Reshape', reshape],
  ['Sum', sum],
  ['Tile', tile],
  ['UnsortedSegmentSum', unsortedSegmentSum],
  ['_FusedMatMul', matmul('_FusedMatMul')],
]);

/** Incorrect stock WASM kernels that have no replacement, with their user-facing error messages. */
export const unsupportedKernels: ReadonlyMap<string, string> = new Map([
  ['Dilation2D', 'dilation2d would give wrong results here; use pooling or a convolution'],
  ['Dilation2DBackpropInput', 'dilation2d would give wrong results here; use pooling or a convolution'],
  ['Dilation2DBackpropFilter', 'dilation2d would give wrong results here; use pooling or a convolution'],
]);
