import { AllReduceError } from '../../../communication/all-reduce-error.ts';
import { EngineError, type EngineErrorCode } from '../../engine.ts';

interface Problem {
  /** What NCCL 2.14 to 2.32 say. */
  words: RegExp;
  code: EngineErrorCode;
  what: string;
  advice: string;
}

const problems: readonly Problem[] = [
  {
    words: /Duplicate GPU|Multiple Ranks are using the same GPU/,
    code: 'engineMissing',
    what: 'shares its GPU with another rank',
    advice:
      'give each rank a GPU of its own, or try it out with HAYATE_SHARE_GPU=1 on one machine, whose ranks then share GPUs',
  },
  {
    words: /no socket interface found|No usable listening interface|neither AF_INET/,
    code: 'engineMissing',
    what: 'has no network interface that NCCL may use',
    advice: 'correct NCCL_SOCKET_IFNAME, or remove it so that NCCL chooses',
  },
  {
    words: /No space left on device/,
    code: 'engineMissing',
    what: 'has too little shared memory for NCCL',
    advice: "raise the sizeLimit of its volume at /dev/shm, or its container's memory limit (docker run: --shm-size)",
  },
  {
    words: /ibv_\w+ failed with error Cannot allocate memory/,
    code: 'engineMissing',
    what: 'may not lock enough memory for InfiniBand',
    advice: 'raise the limit of locked memory (ulimit -l) on its node, or set NCCL_IB_DISABLE=1 to use Ethernet',
  },
  {
    words: /out of memory|Failed to CUDA calloc/,
    code: 'outOfMemory',
    what: "has too little GPU memory left for NCCL's buffers",
    advice: 'lower globalBatchSize, use more workers, or set NCCL_BUFFSIZE to less than 4194304',
  },
  {
    words: /Mismatched NCCL/,
    code: 'engineMissing',
    what: 'has another version of NCCL than its peers',
    advice: 'run one worker image in all pods',
  },
  {
    words: /driver version is insufficient|Insufficient driver/,
    code: 'engineMissing',
    what: 'has a driver that is too old for NCCL',
    advice: 'npx hayate native doctor says which driver is needed',
  },
];

/** For ranks that live and do not reach each other. */
export const reachAdvice = 'let workers reach each other on all ports, and check NCCL_SOCKET_IFNAME';

/** What NCCL says of this rank's own GPU or calls. Anything else may come from another rank that has ended, or from the network. */
const own = /unhandled cuda error|invalid (?:argument|usage)/;

/**
 * Why a call to NCCL failed, and what to do about it.
 * @param words everything that NCCL said: the text of the result code, the last error, and warnings
 * @param rank who called
 * @returns EngineError if this rank is at fault, else AllReduceError `peerLost` without a blamed rank: NCCL does not say which one is lost
 */
export function ncclProblem(words: string, rank: number): EngineError | AllReduceError {
  const said = words.trim().replaceAll(/\s*\n\s*/g, '; ');
  const known = problems.find((problem) => problem.words.test(words));
  if (known !== undefined) return new EngineError(known.code, `rank ${rank} ${known.what}; ${known.advice} (${said})`);
  if (own.test(words)) {
    const message = `NCCL failed on rank ${rank}: ${said}; with NCCL_DEBUG=INFO the worker's log says more`;
    return new EngineError('kernelFailed', message, { retryable: true });
  }
  const advice = `if no rank has failed, ${reachAdvice}`;
  return new AllReduceError('peerLost', `rank ${rank} can no longer exchange gradients: ${said}; ${advice}`);
}
