import assert from 'node:assert/strict';
import { findingsOf } from './sanitizer-report.ts';

const leak = (...frames: string[]) =>
  [
    'Direct leak of 40 byte(s) in 1 object(s) allocated from:',
    ...frames.map((frame, at) => `    #${at} ${frame}`),
  ].join('\n');
const allocated = '0x7f in operator new(unsigned long) asan_new_delete.cpp:95';
const alias = '0x7f in hayate::Context::Alias(long) /checkout/worker/engine/native/addon/eager/context.cc:73';
const tensorflow = '0x7f in TF_AllocateTensor (/cache/libtensorflow_cc.so.2+0x12)';
const node = '0x8b in napi_create_external (/modules/bin/node+0x8b54eb)';

describe('findingsOf', () => {
  it('reports addon leaks, including memory allocated through TensorFlow', () => {
    const own = [leak(allocated, alias, node), leak(allocated, tensorflow, alias, node)];
    const report = ['==7==ERROR: LeakSanitizer: detected memory leaks', ...own, 'SUMMARY: 80 byte(s) leaked'];
    assert.deepEqual(findingsOf(report.join('\n\n')), { errors: [], leaks: own });
  });

  it("ignores Node and TensorFlow leaks and the addon's singletons", () => {
    const once = '0x7f in hayate::InParallel() /checkout/worker/engine/native/addon/host/parallel.cc:110';
    const others = [leak(allocated, node, alias), leak(allocated, tensorflow), leak(allocated, once)];
    assert.deepEqual(findingsOf(others.join('\n\n')).leaks, []);
  });

  it('reports all other errors regardless of origin', () => {
    const overflow = `==7==ERROR: AddressSanitizer: heap-buffer-overflow\n    #0 ${tensorflow}`;
    const undefinedBehaviour = 'host_kernels.cc:40:12: runtime error: signed integer overflow';
    assert.deepEqual(findingsOf(`${overflow}\n\n${undefinedBehaviour}`).errors, [overflow, undefinedBehaviour]);
  });
});
