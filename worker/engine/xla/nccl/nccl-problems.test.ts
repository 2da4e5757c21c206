import assert from 'node:assert/strict';
import { failureOf } from '../../../program/classify.ts';
import { ncclProblem } from './nccl-problems.ts';

/** Returns the worker failure that these NCCL messages cause. */
const termination = (...words: string[]) => {
  const { class: cause, message, blamedRank } = failureOf(ncclProblem(words.join('\n'), 3), undefined);
  return { cause, message, blamedRank };
};

describe('ncclProblem', () => {
  const usage = 'invalid usage (run with NCCL_DEBUG=WARN for details)';
  const cuda = 'unhandled cuda error (run with NCCL_DEBUG=INFO for details)';
  const system = 'unhandled system error (run with NCCL_DEBUG=INFO for details)';

  it('names the rank and the relevant setting for old and new NCCL messages', () => {
    const expected: [string[], string, RegExp][] = [
      [
        [usage, 'Duplicate GPU detected : rank 3 and rank 0 both on CUDA device 18000'],
        'engineMissing',
        /HAYATE_SHARE_GPU=1/,
      ],
      [
        [
          usage,
          'Multiple Ranks are using the same GPU/Partition. Set NCCL_MULTI_RANK_GPU_ENABLE=1 to enable this configuration.',
        ],
        'engineMissing',
        /HAYATE_SHARE_GPU=1/,
      ],
      [[usage, 'Bootstrap : no socket interface found'], 'engineMissing', /NCCL_SOCKET_IFNAME/],
      [
        [
          system,
          'Error while creating shared memory segment /dev/shm/nccl-WU88OE (size 9637888), error: No space left on device (28)',
        ],
        'engineMissing',
        /\/dev\/shm/,
      ],
      [[system, 'Call to ibv_reg_mr failed with error Cannot allocate memory'], 'engineMissing', /NCCL_IB_DISABLE/],
      [[usage, 'Failed to initialize any NET plugin'], 'engineMissing', /LD_LIBRARY_PATH, or unset NCCL_NET/],
      [
        [usage, 'Mismatched NCCL version detected : rank 1 version 23007 rank 3 version 23207'],
        'engineMissing',
        /same worker image/,
      ],
      [[cuda, "Cuda failure 2 'out of memory'"], 'outOfMemory', /memory\.budget.*NCCL_BUFFSIZE/],
      [[cuda, 'Failed to CUDA malloc 6291456 bytes'], 'outOfMemory', /memory\.budget/],
      [
        [
          cuda,
          "Failed to bind NVLink SHARP (NVLS) Multicast memory of size 2097152 at MC group 7f offset 0 : CUDA error 2 'out of memory'.",
        ],
        'deviceFailed',
        /NCCL_NVLS_ENABLE=0/,
      ],
    ];
    for (const [words, cause, setting] of expected) {
      const found = termination(...words);
      assert.equal(found.cause, cause);
      assert.match(found.message, /^rank 3 (has|shares|may not|cannot|runs)/);
      assert.match(found.message.replace(words.join('; '), ''), setting);
    }
  });

  it('blames no rank for a lost peer, leaving that to the group', () => {
    const words = [
      'remote process exited or there was a network error',
      'cryptSocketProgressRaw: Connection closed by remote peer 10.0.0.7<41234>',
      `${system}\nncclOsSocketPollConnect to 10.0.0.7<41234> failed with error Connection refused`,
      `${system}\nNET/Socket : socket progress error`,
      'internal error - please report this issue to the NCCL developers\nSocket recv failed while polling for opId=0x7f',
    ];
    for (const word of words) {
      const { cause, blamedRank, message } = termination(word);
      assert.deepEqual([cause, blamedRank], ['peerLost', undefined]);
      assert.ok(message.includes(word.replace('\n', '; ')));
    }
  });

  it('tells a failed network from a lost peer', () => {
    const remote = 'remote process exited or there was a network error';
    for (const words of [
      [
        remote,
        'NET/IB: Got completion from peer 10.0.0.7<41234> with status=IBV_WC_RETRY_EXC_ERR(12) opcode=IBV_WC_SEND(0) vendor_err=129 qp_num=7 hca mlx5_2',
      ],
      [system, 'Call to ibv_modify_qp failed with 110 Connection timed out, on dev mlx5_0:1'],
      [remote, 'NET/gIB : Got completion from peer 10.0.0.7<41234> with status=12 opcode=0 len=0 vendor err 129'],
      [system, 'NET/OFI Request 0x7f completed with error. RC: 103'],
      [system, 'ncclOsSocketPollConnect to 10.0.0.7<41234> failed with error No route to host'],
    ]) {
      const { cause, blamedRank, message } = termination(...words);
      assert.deepEqual([cause, blamedRank], ['networkFailed', undefined]);
      assert.ok(message.startsWith(`the network failed on rank 3: ${words.join('; ')}; `), message);
    }
  });

  it('treats unknown CUDA errors as retryable device failures', () => {
    const { cause, message } = termination('unhandled cuda error', "Cuda failure 700 'an illegal memory access'");
    assert.equal(cause, 'deviceFailed');
    assert.match(message, /NCCL failed on rank 3: .*illegal memory access.*NCCL_DEBUG=INFO/);
  });
});
