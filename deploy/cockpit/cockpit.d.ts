// The part of Cockpit's API that the page uses. Cockpit 287 and 337 both have it.

interface ProcessError {
  message: string;
  problem: string | null;
  exit_status: number | null;
}

interface CockpitProcess {
  stream(receive: (text: string) => void): void;
  then(done: () => void, failed: (error: ProcessError) => void): void;
  close(problem: string): void;
}

interface CockpitEvents {
  addEventListener(name: string, listener: () => void): void;
}

declare const cockpit: CockpitEvents & {
  hidden: boolean;
  location: { path: string[] };
  permission(options: { admin: true }): CockpitEvents & { allowed: boolean | null };
  spawn(argv: string[], options: { superuser: "try"; err: "message" }): CockpitProcess;
};
