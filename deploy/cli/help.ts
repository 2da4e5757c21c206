import { type CommandName, defaultPort } from './command.ts';

const overview = `Hayate trains one neural network on many workers, on this machine or on Kubernetes.

Usage: hayate COMMAND

  start            train a network on handwritten digits with four workers, here and now
  run FILE…        train the jobs of your own manifests, then stop
  submit FILE…     train them on a Kubernetes cluster instead; your program is sent along
  up               keep a local cluster running, for kubectl
  validate FILE…   check manifests; every problem is named with its field
  plan FILE…       what jobs would hold in memory, and how long a step would take on more workers; trains nothing
  export RUN|JOB   write a trained model, for TensorFlow.js and as safetensors
  explain RUN|JOB  why a step of a training took as long as it did, and what was exchanged when
  replay RUN|JOB   how long it would have taken over another link, or in another order
  native cpu|gpu   fetch a faster engine for this machine
  help COMMAND     more about one command

  --version        print the version
`;

const directoryOption = '  --directory DIR  where runs are kept (default .hayate)\n';

const topics: Readonly<Record<CommandName, string>> = {
  start: `Usage: hayate start [--json] [--directory DIR]

Starts a local cluster with the operator, trains crds/examples/mnist.yaml on four worker processes,
shows progress and a report, and stops everything. Ctrl-C ends it at any time.

  --json           one JSON object an event on standard output
${directoryOption}
Exit status: 0 the job succeeded, 1 it failed, 2 wrong arguments, 130 interrupted.
`,
  run: `Usage: hayate run FILE… [--json] [--keep] [--directory DIR]

Like start, for the TrainingJobs of your own YAML or JSON files; a file may hold several documents.
A relative training.program.module counts from the file that names it. ConfigMaps and Secrets in these files are created first.

  --json           one JSON object an event on standard output
  --keep           leave the cluster up after the jobs have ended, until Ctrl-C
${directoryOption}
Exit status: 0 all jobs succeeded, 1 one failed, 2 wrong arguments or manifests, 130 interrupted.
`,
  submit: `Usage: hayate submit FILE… [--context NAME] [-n|--namespace NAME] [--json]

Trains the TrainingJobs of YAML or JSON files on the cluster that kubectl uses, and shows their progress as run does.

If the manifest names the program by a relative path, the program and the files that it imports by relative paths are sent in
a ConfigMap, 1 MiB at most. The ConfigMap is deleted with the job. A program that imports other npm packages needs an image of
its own (docs/images.md). Ctrl-C leaves the job running; the same command follows it again.

  --context NAME   context of the kubeconfig (default: the current one)
  --namespace NAME namespace of jobs whose manifest names none (default: that of the context)
  --json           one JSON object an event on standard output

Exit status: 0 all jobs succeeded, 1 one failed, 2 wrong arguments or manifests, 130 interrupted.
`,
  up: `Usage: hayate up [--port N] [--directory DIR]

Runs a local cluster until Ctrl-C: a Kubernetes API for kubectl, the operator, and a kubelet that runs
workers as processes. The cluster starts empty; it listens on this machine only.

  --port N         port of the API (default ${defaultPort})
${directoryOption}`,
  validate: `Usage: hayate validate FILE…

Checks the TrainingJobs of YAML or JSON files without a cluster, builds the models of their programs and checks the first batch. Of a program
that is not on this machine it says so.

Exit status: 0 all are right, 2 there are problems.
`,
  plan: `Usage: hayate plan FILE… [--workspace-mib N] [--world N[,N…] [--bandwidth RATE] [--latency TIME] [--step-ms N]] [--json]

Says for the TrainingJobs of YAML or JSON files where and how precisely they compute, and the bytes that a worker
holds at the peak of a step. Loads the training programs and trains nothing. With the engine that the workers
will use on this machine the figure is the one that they check themselves against; for a GPU that is not here it
is counted from shapes alone. Layout and workspaces of convolutions are chosen on the GPU: where there is none,
workspaces are not counted unless they are given.

With --world it also predicts how long a step takes on so many workers, and how much of that they wait for each other's gradients.
Beside it stands the shortest possible step over that link. For one number of workers it shows which gradients are exchanged when, and how.
Each worker is taken to compute as many samples as in the job, as fast as all others, and to have a link of its own. A step's computing
time is measured on this machine, by a few steps whose result is thrown away, or given by --step-ms.

  --workspace-mib N  MiB that the largest workspace of a convolution takes, added to the peak (default 0)
  --world N[,N…]     numbers of workers, up to 1024, such as 2,8,64
  --bandwidth RATE   of the link between workers, each way (default 10Gbit/s)
  --latency TIME     of a message between workers (default 50us)
  --step-ms N        milliseconds that one worker computes for a step
  --json             one JSON object a job

Exit status: 0 every job could be planned, 2 there are problems.
`,
  export: `Usage: hayate export RUN|JOB [--format tfjs|safetensors] [--output DIR] [--best | --step N] [--context NAME] [-n|--namespace NAME]

Writes the model of a job's newest checkpoint into a folder with the job's name: model.json and its weights for tf.loadLayersModel,
model.safetensors for everybody else, and index.html, a page that shows how the training went.

RUN is a folder that run or start has named at the end, a folder of checkpoints, or a checkpoint. Any other word is the name of a job: of the
newest run in .hayate that trained one of this name, else on the cluster that kubectl uses. With --context or --namespace it is on a cluster.

  --format NAME    only the model, in one of the two formats (default: everything)
  --output DIR     where the folder is made (default: here)
  --best           the model that did best on held-out samples, where the program measures them during the training
  --step N         the checkpoint of that step
  --context NAME   context of the kubeconfig (default: the current one)
  --namespace NAME namespace of the job (default: that of the context)
`,
  explain: `Usage: hayate explain RUN|JOB [--step N] [--bucket N] [--trace FILE] [--json] [--context NAME] [-n|--namespace NAME]

Says how long a training step took, how short it could have been, and why it was not. Shows when each bucket of gradients was ready, when it left,
when its sum was there, and how long the next forward pass waited for it. Rank 0 records the 11th step, and later ones at growing
distances; checkpoints contain them. RUN and JOB are as for export.

  --step N         a recorded step (default: the newest)
  --bucket N       more about one bucket: what it waited for, how it was summed and why, and which rank was last
  --trace FILE     writes the step for https://ui.perfetto.dev
  --json           one JSON object a job
  --context NAME   context of the kubeconfig (default: the current one)
  --namespace NAME namespace of the job (default: that of the context)
`,
  replay: `Usage: hayate replay RUN|JOB [--step N] [--bandwidth RATE] [--latency TIME] [--json] [--context NAME] [-n|--namespace NAME]

Takes a recorded step, see explain, and says how long it would have taken with the same computing and the same collectives: over another link, and with gradients leaving in another order.
Trains nothing.

  --step N         a recorded step (default: the newest)
  --bandwidth RATE of the link between workers, each way, such as 10Gbit/s (default: as it was)
  --latency TIME   of a message between workers, such as 50us (default: as it was)
  --json           one JSON object a job
  --context NAME   context of the kubeconfig (default: the current one)
  --namespace NAME namespace of the job (default: that of the context)
`,
  native: `Usage: hayate native cpu|gpu|doctor

Fetches TensorFlow's library and builds the native engine with it, which trains two to four times as fast as the one that comes with
Hayate. Needs Linux on x64, pip and g++. The files are in your cache directory, for all your folders.

  cpu              for the CPUs of this machine; 1 GB
  gpu              for NVIDIA GPUs, with CUDA's libraries; 8 GB
  doctor           says what is there, and why a GPU is or is not used

Exit status: 0 ready, 1 something is missing, 2 wrong arguments.
`,
  help: overview,
};

/** Text of `hayate help [COMMAND]`. */
export function helpText(topic: CommandName | undefined): string {
  return topic === undefined ? overview : topics[topic];
}
