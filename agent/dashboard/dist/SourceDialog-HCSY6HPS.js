import{f as o}from"/assets/chunk-EEVXSXLJ.js";import"/assets/chunk-4NWR5O66.js";import"/assets/chunk-UH65GWXW.js";import"/assets/chunk-ZGILT6OC.js";export{o as SourceDialog};
