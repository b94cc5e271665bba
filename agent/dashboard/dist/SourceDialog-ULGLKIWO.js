import{f as o}from"/assets/chunk-654TBT6C.js";import"/assets/chunk-6DLB6LJ7.js";import"/assets/chunk-KAWM5NW2.js";import"/assets/chunk-K6PHI3H3.js";export{o as SourceDialog};
