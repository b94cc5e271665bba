//! The addresses at which cloud providers serve a machine's metadata and credentials.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The addresses of the known metadata services.
pub const ADDRESSES: [IpAddr; 15] = [
    v4([169, 254, 169, 254]),                       // Most providers
    v4([169, 254, 170, 2]),                         // Amazon ECS
    v4([169, 254, 170, 23]),                        // Amazon EKS
    v4([169, 254, 0, 23]),                          // Tencent
    v4([169, 254, 10, 10]),                         // Tencent
    v4([169, 254, 42, 42]),                         // Scaleway
    v4([100, 100, 100, 200]),                       // Alibaba
    v4([168, 63, 129, 16]),                         // Azure
    v4([192, 0, 0, 192]),                           // Oracle
    v6([0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254]),      // Amazon
    v6([0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x23]),       // Amazon EKS
    v6([0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254]),       // Google
    v6([0xfd00, 0xc1, 0, 0, 0, 0, 0xa9fe, 0xa9fe]), // Oracle
    v6([0xfd00, 0x42, 0, 0, 0, 0, 0, 0x42]),        // Scaleway
    v6([0xfd00, 0xa9fe, 0xa9fe, 0, 0, 0, 0, 1]),    // Akamai
];

const fn v4([a, b, c, d]: [u8; 4]) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(a, b, c, d))
}

const fn v6([a, b, c, d, e, f, g, h]: [u16; 8]) -> IpAddr {
    IpAddr::V6(Ipv6Addr::new(a, b, c, d, e, f, g, h))
}
