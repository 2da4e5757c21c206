import { AllReduceError } from '../../../errors/all-reduce-error.ts';
import { EngineError, type EngineErrorCode } from '../../../errors/engine-error.ts';

interface Problem {
  /** Matches the messages of NCCL 2.14 to 2.32. */
  pattern: RegExp;
  code: EngineErrorCode;
  summary: string;
  advice: string;
}

/** Matches the errors that libibverbs and libfabric report when they cannot pin memory. */
export const memlockFailure = /(?:ibv_\w+ failed with error|Unable to register memory.*) Cannot allocate memory/;

/** Advice for a low memlock limit. The limit must be raised on the node, since a pod spec cannot set it. */
export const memlockAdvice =
  "set LimitMEMLOCK=infinity in the systemd unit of the node's container runtime (docker run: --ulimit memlock=-1)";

const problems: readonly Problem[] = [
  {
    pattern: /Duplicate GPU|Multiple Ranks are using the same GPU/,
    code: 'engineMissing',
    summary: 'shares its GPU with another rank',
    advice: 'give each rank its own GPU, or set HAYATE_SHARE_GPU=1 to test with shared GPUs on one machine',
  },
  {
    pattern: /no socket interface found|No usable listening interface|neither AF_INET/,
    code: 'engineMissing',
    summary: 'has no network interface that NCCL may use',
    advice: 'correct NCCL_SOCKET_IFNAME, or remove it so that NCCL chooses',
  },
  {
    pattern: /No space left on device/,
    code: 'engineMissing',
    summary: 'has too little shared memory for NCCL',
    advice: "raise the sizeLimit of its volume at /dev/shm, or its container's memory limit (docker run: --shm-size)",
  },
  {
    pattern: memlockFailure,
    code: 'engineMissing',
    summary: 'may not lock enough memory for RDMA',
    advice: `${memlockAdvice}, or set NCCL_IB_DISABLE=1 to use TCP`,
  },
  {
    pattern: /Failed to initialize any NET plugin|network .+ not found/,
    code: 'engineMissing',
    summary: 'cannot use the network that NCCL_NET names',
    advice: "install the network's plugin in the image and add its directory to LD_LIBRARY_PATH, or unset NCCL_NET",
  },
  {
    // This entry must precede the "out of memory" entry. If an NVSwitch has no free multicast slots, the driver's
    // message also says "out of memory" (NVIDIA/nccl#2077).
    pattern: /Failed to bind NVLink SHARP/,
    code: 'kernelFailed',
    summary: 'cannot use NVLink SHARP',
    advice: "set NCCL_NVLS_ENABLE=0 in the worker's container, or have the node's Fabric Manager checked",
  },
  {
    pattern: /out of memory|Failed to CUDA [cm]alloc/,
    code: 'outOfMemory',
    summary: "has too little GPU memory left for NCCL's buffers",
    advice: 'set a lower memory.budget, or set NCCL_BUFFSIZE to less than 4194304',
  },
  {
    pattern: /Mismatched NCCL/,
    code: 'engineMissing',
    summary: 'runs a different NCCL version than its peers',
    advice: 'use the same worker image and HAYATE_NCCL_LIBRARY in all pods',
  },
  {
    pattern: /driver version is insufficient|Insufficient driver/,
    code: 'engineMissing',
    summary: 'has a driver that is too old for NCCL',
    advice: 'run npx hayate doctor to see the required version',
  },
];

export const reachAdvice = 'let workers reach each other on all ports, and check NCCL_SOCKET_IFNAME';

/** Errors that indicate a network fault. Closed or refused connections are not listed: they mean that a peer exited. */
const networkErrors = [
  {
    pattern: /NET\/(?:g?IB|OFI)|ibv_\w+/,
    advice:
      'check the links and switch ports of the adapters in the message, and for RoCE also NCCL_IB_GID_INDEX and flow control',
  },
  { pattern: /Connection timed out|No route to host|Network is (?:unreachable|down)/, advice: reachAdvice },
];

/** NCCL errors that are local to this rank. Any other error may be caused by a lost peer or the network. */
const localErrors = /unhandled cuda error|invalid (?:argument|usage)/;

/**
 * Converts an NCCL failure into an actionable error.
 * @param output NCCL's result text, last error and warnings
 * @returns EngineError if this rank is at fault, and otherwise AllReduceError `networkFailed` or `peerLost`. An
 *   AllReduceError blames no rank, because NCCL does not say which peer was lost. Over RDMA, a lost peer looks like a
 *   network failure. A separate report of a lost rank therefore takes precedence over `networkFailed`.
 */
export function ncclProblem(output: string, rank: number): EngineError | AllReduceError {
  const detail = output.trim().replaceAll(/\s*\n\s*/g, '; ');
  const known = problems.find((problem) => problem.pattern.test(output));
  if (known !== undefined) {
    const message = `rank ${rank} ${known.summary}; ${known.advice} (${detail})`;
    return new EngineError(known.code, message, { retryable: known.code !== 'engineMissing' });
  }
  const network = networkErrors.find(({ pattern }) => pattern.test(output));
  if (network !== undefined)
    return new AllReduceError('networkFailed', `the network failed on rank ${rank}: ${detail}; ${network.advice}`);
  if (localErrors.test(output)) {
    const message = `NCCL failed on rank ${rank}: ${detail}; set NCCL_DEBUG=INFO for details in the worker's log`;
    return new EngineError('kernelFailed', message, { retryable: true });
  }
  const advice = `if no rank has failed, ${reachAdvice}`;
  return new AllReduceError('peerLost', `the all-reduce failed on rank ${rank}: ${detail}; ${advice}`);
}
