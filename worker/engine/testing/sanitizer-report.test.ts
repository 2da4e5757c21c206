import assert from 'node:assert/strict';
import { findingsOf } from './sanitizer-report.ts';

const leak = (...frames: string[]) =>
  [
    'Direct leak of 40 byte(s) in 1 object(s) allocated from:',
    ...frames.map((frame, at) => `    #${at} ${frame}`),
  ].join('\n');
const allocated = '0x7f in operator new(unsigned long) asan_new_delete.cpp:95';
const upload = '0x7f in hayate::Client::Upload() /checkout/worker/engine/xla/addon/pjrt/client.cc:73';
const plugin = '0x7f in PJRT_Client_BufferFromHostBuffer (/cache/xla_cpu_pjrt.so+0x12)';
const node = '0x8b in napi_create_external (/modules/bin/node+0x8b54eb)';

describe('findingsOf', () => {
  it('reports addon leaks, including memory allocated through XLA', () => {
    const own = [leak(allocated, upload, node), leak(allocated, plugin, upload, node)];
    const report = ['==7==ERROR: LeakSanitizer: detected memory leaks', ...own, 'SUMMARY: 80 byte(s) leaked'];
    assert.deepEqual(findingsOf(report.join('\n\n')), { errors: [], leaks: own });
  });

  it('ignores the leaks of Node and XLA', () => {
    const others = [leak(allocated, node, upload), leak(allocated, plugin)];
    assert.deepEqual(findingsOf(others.join('\n\n')).leaks, []);
  });

  it('reports all other errors regardless of origin', () => {
    const overflow = `==7==ERROR: AddressSanitizer: heap-buffer-overflow\n    #0 ${plugin}`;
    const undefinedBehaviour = 'client.cc:40:12: runtime error: signed integer overflow';
    assert.deepEqual(findingsOf(`${overflow}\n\n${undefinedBehaviour}`).errors, [overflow, undefinedBehaviour]);
  });

  it('reports a data race with both of its stacks', () => {
    const race = `WARNING: ThreadSanitizer: data race\n  Write:\n    #0 ${upload}\n\n  Previous read:\n    #0 ${upload}`;
    assert.deepEqual(findingsOf(`${race}\n\nSUMMARY: ThreadSanitizer: data race`).errors, [race]);
  });
});
