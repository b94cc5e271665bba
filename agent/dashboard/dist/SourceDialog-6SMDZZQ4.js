import{f as o}from"/assets/chunk-X6USMFY2.js";import"/assets/chunk-HGBEBVQI.js";import"/assets/chunk-QJIGYF3M.js";import"/assets/chunk-SLTVI2LC.js";export{o as SourceDialog};
