// Types for the type checker, mostly of the responses of the HTTP API. This file is not served.

/** Anything that Preact can show. */
type Content = unknown;
/** Parameters of a URL. `null` leaves one out. */
type Query = Record<string, string | number | null | undefined>;
type FieldEvent = Event & { target: HTMLInputElement };
type FormEvent = Event & { target: HTMLFormElement };
/** `status` is missing if there was no response. */
type Failure = Error & { status?: number; kind?: string };
/** The state of a read. While it is loading, it has neither `data` nor `error`. */
type Loaded<T> = {
  data?: T;
  text?: string;
  headers?: Headers;
  error?: Failure;
  /** When the data arrived. */
  time?: number;
  /** Whether the next response is overdue. */
  isLate?: boolean;
  /** Whether the data is for an earlier search, filter or page. */
  isOfOtherQuery?: boolean;
};
/** The state of a datacenter: the status of its `Mark`, a short label, and the reasons. */
type Summary = { status: string; label: string; text: string };

interface JSON {
  rawJSON(text: string): object;
}

type AgentOverview = {
  Node: string;
  Server: boolean;
  Datacenter: string;
  Domain: string;
  ACLsEnabled: boolean;
  PageReadOnly: boolean;
  LictorVersion: string;
  Catalogs: Record<string, { AgeSeconds: number; Current: boolean; Reason?: string } | null>;
};
type AgentEvent = { Time: string; Status: string; Text: string; Service?: string; Node?: string };
type HealthEvent = AgentEvent & { Node: string; Service: string; ServiceID: string; Before: string; After: string };
type Gap = { From: string; Until: string; Reason: string };
type HealthHistory = { Since: string; LastGap: string; Events: HealthEvent[]; Gaps: Gap[] };
type Outage = { From: string; Until: string | null; Status: string; Name: string; Output: string; Changes: number; CheckID: string; Standby?: boolean };
type InstanceHistory = {
  Node: string;
  Service: string;
  ServiceID: string;
  Registered: { From: string | null; Until: string | null }[];
  Outages: Outage[];
  Kept?: { From: string | null; Until: string | null }[];
};
type InstanceHistories = { Since: string; Gaps: Gap[]; Total: number; Instances: InstanceHistory[] };
type CheckHistory = { Node: string; ServiceID: string; CheckID: string; Status: string; Since: string; Approximate: boolean; Flaps: number };

/** `Maintenance` is a part of `Critical`. */
type Counts = { Instances: number; Passing: number; Warning: number; Critical: number; Maintenance?: number };
type Part<T> = { Total: number; Failing: number; Matching: number; Items: T[] };
type ServiceSummary = Counts & { Name: string; Tags: string[] };
type NodeSummary = { Node: string; Address: string; Status: string; Instances: number };
/** A node without an agent has none of these. */
type NodeAgent = { Role?: string; Version?: string; ServerPort?: number };
type Check = Record<"CheckID" | "Name" | "Status" | "Output" | "Node" | "ServiceName" | "ServiceID", string> & {
  Notes?: string;
  Type?: string;
};
type Maintenance = { Checks: Part<Check> };
type Overview = {
  Instances: number;
  Services: Part<ServiceSummary>;
  Nodes: Part<NodeSummary>;
  Checks: Part<Check>;
  Maintenance?: Maintenance;
};
type Problem = Record<"Kind" | "Code" | "Severity" | "Node" | "Text", string>;
type ServiceHealth = {
  Name: string;
  Condition: "down" | "degraded" | "healthy";
  Counts: Counts;
  Sidecars: Counts;
  Datacenter?: string;
  UnansweredSince?: string;
  Cause: { Since: string; Approximate: boolean } | null;
  Reasons?: string[];
};
type DatacenterStatus = {
  Verdict: "healthy" | "failing" | "unknown";
  OnlyMaintenance?: boolean;
  Leader: string;
  CutOff: boolean;
  Servers: { Alive: boolean }[];
  ServiceHealth: Part<ServiceHealth>;
  Problems: Problem[];
};

type Pairs = Record<string, string> | null;
type CatalogNode = { ID: string; Node: string; Address: string; TaggedAddresses: Pairs; Meta: Pairs };
type Instance = {
  Node: CatalogNode;
  Service: {
    ID: string;
    Service: string;
    Tags: string[];
    Address: string;
    Port?: number;
    Ports?: { Name: string; Port: number; Default: boolean }[];
    SocketPath?: string;
    Meta: Pairs;
  };
  Checks: Check[];
};
type Instances = {
  Health: Counts;
  Matching: number;
  Items: Instance[];
  SharedTags?: string[];
  Excused?: Record<"Node" | "CheckID" | "Reason", string>[];
  RoleFaults?: string[];
};

type Verdict = { Action: "allow" | "deny" | "permissions"; SourceName: string; DestinationName: string } | null;
type Target = Record<"Kind" | "Service" | "Subset" | "Datacenter", string> & { Percent: number; Intention?: Verdict };
type Neighbour = {
  Name: string;
  Datacenter: string;
  Configured: boolean;
  Health: Counts | null;
  Intention: Verdict;
  Targets?: Target[];
};
type Neighbours = { Total: number; Items: Neighbour[] };
type Topology = {
  InMesh: boolean;
  VirtualAddress: string;
  DNSSubsets: string[];
  Targets: Target[];
  Downstreams: Neighbours;
  Upstreams: Neighbours;
};
type Intention = {
  SourceName: string;
  DestinationName: string;
  Action?: string;
  Description?: string;
  Permissions?: object[];
};

type Entry = { Value: string | null; ModifyIndex: number; Session?: string };
type Coordinate = { Vec: number[]; Error: number; Adjustment: number; Height: number };

type NameCount = { Name: string; Count: number };
type DnsHistory = {
  IntervalSeconds: number;
  Intervals: { Start: string; Responses: Record<string, number> }[];
  Names: NameCount[];
  MissingNames: NameCount[];
};
type DnsRecord = { Name: string; TTL: number; Type: string; Data: string };
type DnsResponse = Record<"Answers" | "Authority" | "Additional", DnsRecord[]> & {
  Status: string;
  Flags: string[];
  ExtendedErrors: { Code: number; Text: string }[];
};
type ExplainedInstance = Record<"ID" | "Node" | "Address" | "Reason", string> & {
  Answered: boolean;
  Port: number;
  Source?: string;
  Checks?: { CheckID: string }[];
};
type Explanation = Record<"Meaning" | "Source" | "Command", string> & {
  Service?: string;
  Datacenter?: string;
  Response: DnsResponse;
  Instances: ExplainedInstance[];
  InstancesTotal: number;
  Notes: string[];
  Suggestions: string[];
  Steps?: string[];
};

type RecordedQuery = Record<"Time" | "Name" | "Type" | "Transport" | "Status", string> & {
  WaitedMicroseconds?: number;
  Client?: string;
  AnswersTotal?: number;
  Answers?: string[];
  Errors?: string[];
};
type LatestQueries = { Since: string; HasGaps: boolean; Queries: RecordedQuery[] };
type StaticZone = { Name: string; BuiltIn: boolean; Loaded: boolean; Serial?: number; Records?: number };
type Recursor = { Address: string; Domain: string; HasResponded: boolean; Failures: number };
type DnsSources = Record<"Domains" | "ReverseNetworks" | "Fallback", string[]> & {
  Signed: boolean;
  Transfers: boolean;
  Zones: StaticZone[];
  Recursors: Recursor[];
  Cache: Record<"Entries" | "Bytes" | "BytesMax" | "Hits" | "Misses", number>;
};

type Named = { ID: string; Name: string };
type Grants = {
  Policies?: Named[];
  Roles?: Named[];
  ServiceIdentities?: { ServiceName: string; Datacenters?: string[] }[];
  NodeIdentities?: { NodeName: string; Datacenter: string }[];
  TemplatedPolicies?: { TemplateName: string; TemplateVariables?: Record<string, string>; Datacenters?: string[] }[];
};
type Policy = Named & { Description: string; Datacenters: string[] | null };
type Role = Named & Grants & { Description: string };
type Token = Grants & {
  AccessorID: string;
  Description: string;
  Local: boolean;
  AuthMethod?: string;
  ExpirationTime?: string;
  CreateIndex: number;
};
type Invitation = Record<"ID" | "Role" | "Datacenter" | "ExpirationTime", string> & { Uses: number; Services: string[] };
type Host = Record<"Node" | "Role" | "Version" | "Status", string> &
  Record<"LastContact" | "Expires", string | null> & { Ephemeral: boolean; Services: string[] };
type Decision = { Allow: boolean; Policy?: string; Rule?: string; AccessorID?: string };

type AgentSelf = {
  Config: Record<"NodeName" | "NodeID" | "Datacenter" | "PrimaryDatacenter" | "LictorVersion", string> & { Server: boolean };
  DebugConfig: {
    AdvertiseAddrLAN: string;
    ACLResolverSettings: Record<"ACLDefaultPolicy" | "ACLDownPolicy" | "ACLTokenTTL", string> & { ACLsEnabled: boolean };
  };
};
type Certificate = Record<"File" | "Expires" | "Error", string | null> & {
  UsedFor: string[];
  IsAuthority: boolean;
  SecondsLeft: number | null;
};
type Listeners = {
  Listeners: Record<"Protocol" | "Address" | "Protection", string>[];
  VerifiesServers: boolean;
  VerifiesServerNames: boolean;
  Certificates: Certificate[];
};
type Backup = {
  Directory: string;
  IntervalSeconds: number;
  Keep: number;
  Last: { File: string; Time: string; AgeSeconds: number; Bytes: number } | null;
  Error: string;
  Upload: { Done: boolean; Error: string } | null;
};
