import{c as o}from"/assets/chunk-56X4HPTV.js";import"/assets/chunk-2PQFSSRB.js";import"/assets/chunk-STWT4KNV.js";export{o as SourceDialog};
