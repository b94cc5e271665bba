import{c as o}from"/assets/chunk-YRNTOECH.js";import"/assets/chunk-Z5CLEV6T.js";import"/assets/chunk-6YCBSQ3L.js";export{o as SourceDialog};
