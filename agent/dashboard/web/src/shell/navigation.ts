import {
  ActivityIcon,
  ArchiveIcon,
  BellIcon,
  BoxIcon,
  ContainerIcon,
  DatabaseIcon,
  FileTextIcon,
  GlobeIcon,
  KeyRoundIcon,
  LayersIcon,
  LayoutDashboardIcon,
  LibraryIcon,
  LockIcon,
  type LucideIcon,
  NetworkIcon,
  PackageIcon,
  ServerIcon,
  UserIcon,
  UsersIcon,
  WarehouseIcon,
} from "lucide-preact";
import { canDeploy, isAdmin, isLimitedViewer } from "@/state/user";

export interface Destination {
  label: string;
  href: string;
  icon: LucideIcon;
}

/** Returns the top-level pages that the user may open, by section title. */
export function navigationSections(): Record<string, Destination[]> {
  return {
    Cluster: [
      { label: "Overview", href: "/", icon: LayoutDashboardIcon },
      { label: "Alerts", href: "/alerts", icon: BellIcon },
      { label: "Events", href: "/events", icon: ActivityIcon },
    ],
    Workloads: [
      { label: "Stacks", href: "/stacks", icon: LayersIcon },
      ...(canDeploy() ? [{ label: "Catalog", href: "/catalog", icon: LibraryIcon }] : []),
      { label: "Services", href: "/services", icon: BoxIcon },
      { label: "Containers", href: "/containers", icon: ContainerIcon },
      { label: "Ingress", href: "/ingress", icon: GlobeIcon },
    ],
    Infrastructure: [
      { label: "Nodes", href: "/nodes", icon: ServerIcon },
      { label: "Volumes", href: "/volumes", icon: DatabaseIcon },
      ...(isLimitedViewer() ? [] : [{ label: "Backups", href: "/backups", icon: ArchiveIcon }]),
      { label: "Networks", href: "/networks", icon: NetworkIcon },
      ...(isLimitedViewer() ? [] : [{ label: "Images", href: "/images", icon: PackageIcon }]),
      ...(isAdmin() ? [{ label: "Registries", href: "/registries", icon: WarehouseIcon }] : []),
    ],
    Configuration: [
      { label: "Secrets", href: "/secrets", icon: LockIcon },
      { label: "Configs", href: "/configs", icon: FileTextIcon },
      ...(isAdmin()
        ? [
            { label: "Team", href: "/team", icon: UsersIcon },
            { label: "Tokens", href: "/tokens", icon: KeyRoundIcon },
          ]
        : []),
      { label: "Account", href: "/account", icon: UserIcon },
    ],
  };
}
